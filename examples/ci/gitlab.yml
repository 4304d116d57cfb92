workflow:
  rules:
    - if: $CI_MERGE_REQUEST_IID
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH

variables:
  PREVIEW: pr-$CI_MERGE_REQUEST_IID

production:
  stage: deploy
  rules: [if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH]
  resource_group: production
  environment: production
  script: minijob run -n prod --var host=shop.example.com shop.yml

preview:
  stage: deploy
  rules: [if: $CI_MERGE_REQUEST_IID]
  resource_group: pr-$CI_MERGE_REQUEST_IID
  environment:
    name: preview/$CI_MERGE_REQUEST_IID
    url: https://pr-$CI_MERGE_REQUEST_IID.preview.example.com
    on_stop: remove-preview
  script: minijob run -n "$PREVIEW" --var host="$PREVIEW.preview.example.com" shop.yml

# GitLab runs this job when the merge request is merged or closed.
remove-preview:
  stage: deploy
  needs: []
  rules: [{if: $CI_MERGE_REQUEST_IID, when: manual, allow_failure: true}]
  resource_group: pr-$CI_MERGE_REQUEST_IID
  environment: {name: preview/$CI_MERGE_REQUEST_IID, action: stop}
  variables: {GIT_STRATEGY: none}
  script: minijob namespace rm "$PREVIEW" --yes
