include:
  - ../base/compose.yaml
services:
  worker:
    extends: {file: base.yml, service: worker}
    <<: {image: worker}
