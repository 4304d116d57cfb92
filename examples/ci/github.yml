name: deploy
on:
  push: {branches: [main]}
  pull_request: {types: [opened, reopened, synchronize, closed]}

# A removal must not overlap with a deployment of the same preview.
concurrency: deploy-${{ github.event.number || 'prod' }}
permissions: {contents: read}
env:
  PREVIEW: pr-${{ github.event.number }}

jobs:
  production:
    if: github.event_name == 'push'
    runs-on: self-hosted
    environment: production
    env: {MINIJOB_TOKEN: "${{ secrets.MINIJOB_TOKEN }}"}
    steps:
      - uses: actions/checkout@v4
      - run: minijob run -n prod --var host=shop.example.com shop.yml

  preview:
    if: github.event_name == 'pull_request' && github.event.action != 'closed' && !github.event.pull_request.head.repo.fork
    runs-on: self-hosted
    env: {MINIJOB_TOKEN: "${{ secrets.MINIJOB_TOKEN }}"}
    steps:
      - uses: actions/checkout@v4
      - run: minijob run -n "$PREVIEW" --var host="$PREVIEW.preview.example.com" shop.yml

  remove-preview:
    if: github.event.action == 'closed' && !github.event.pull_request.head.repo.fork
    runs-on: self-hosted
    env: {MINIJOB_TOKEN: "${{ secrets.MINIJOB_TOKEN }}"}
    steps:
      - run: minijob namespace rm "$PREVIEW" --yes
