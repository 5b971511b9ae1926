# Checks a repository of hafen manifests on GitLab. Include this file, or copy it to .gitlab-ci.yml.
#
# It needs no credentials for the cluster. A change is planned against the exported state, which has no secrets. A node
# pushes that state to the branch `hafen-state` (see README.md beside this file). Without it, the plan is skipped.
variables:
  MANIFESTS: . # the directory that the cluster follows (`source.path`)
  HAFEN_RELEASES: https://example.com/hafen/releases/download # it has a directory vVERSION for each release
  HAFEN_VERSION: 0.4.0 # the version that your nodes run
  HAFEN_SHA256: fill-in # the checksum of its archive, from SHA256SUMS

.hafen:
  image: buildpack-deps:bookworm-scm # any image with glibc, git and curl
  stage: test
  # A job without rules does not run in the pipeline of a merge request, which would then show no reports.
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
    - if: $CI_COMMIT_BRANCH && $CI_OPEN_MERGE_REQUESTS && $CI_PIPELINE_SOURCE == "push"
      when: never
    - if: $CI_COMMIT_BRANCH || $CI_COMMIT_TAG
  before_script:
    - |
      if ! command -v hafen; then
        name=hafen-$HAFEN_VERSION-$(uname -m) dir=$(mktemp -d)
        curl -fsSL --retry 3 -o "$dir/archive" "$HAFEN_RELEASES/v$HAFEN_VERSION/$name.tar.gz"
        echo "$HAFEN_SHA256  $dir/archive" | sha256sum --check
        tar -xzf "$dir/archive" -C "$dir"
        export PATH="$dir/$name/bin:$PATH"
      fi

hafen:validate:
  extends: .hafen
  script:
    # Write the reports first, so that the merge request shows the findings (exit code 1). 2 means an unknown result.
    - hafen validate "$MANIFESTS" --agents snapshot -o gitlab > gl-code-quality-report.json || test $? -eq 1
    - hafen validate "$MANIFESTS" --agents snapshot -o junit > hafen-findings.xml || test $? -eq 1
    - hafen validate "$MANIFESTS" --agents snapshot --deny-warnings
  artifacts:
    when: always
    reports:
      codequality: gl-code-quality-report.json
      junit: hafen-findings.xml

hafen:scenarios:
  extends: .hafen
  script:
    - test -d scenarios || { echo "there are no scenarios"; exit 0; }
    - hafen simulate "$MANIFESTS" --suite scenarios -o junit > hafen-scenarios.xml
  artifacts:
    when: always
    reports:
      junit: hafen-scenarios.xml

hafen:plan:
  extends: .hafen
  script:
    - git fetch --depth 1 origin hafen-state || { echo "there is no branch hafen-state, nothing to plan against"; exit 0; }
    - git show FETCH_HEAD:state.json > state.json
    # Exit code 113: a service has no eligible node. The plan names it, and the last line fails.
    - hafen plan "$MANIFESTS" --state state.json -o md > plan.md || test $? -eq 113
    - cat plan.md
    # `hafen comment --file plan.md` posts the plan on the merge request. It needs a token (see docs/forge.md).
    # Set ALLOW_OUTAGE=yes on a pipeline for a change that takes something down on purpose.
    - test "${ALLOW_OUTAGE:-no}" = yes || hafen plan "$MANIFESTS" --state state.json --fail-on outage,fence
  artifacts:
    when: always
    paths: [plan.md]
