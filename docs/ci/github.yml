# Checks a repository of hafen manifests on GitHub. Copy this file to .github/workflows/hafen.yml.
#
# It needs no credentials for the cluster. A change is planned against the exported state, which has no secrets. A node
# pushes that state to the branch `hafen-state` (see README.md beside this file). Without it, the plan is skipped.
name: hafen
on:
  pull_request:
    types: [opened, reopened, synchronize, labeled, unlabeled] # a repeated run would see the earlier labels
  push:
    branches: [main]
permissions:
  contents: read
  pull-requests: write # for the comment
  security-events: write # for the findings
  actions: read # for the findings of a private repository
env:
  MANIFESTS: . # the directory that the cluster follows (`source.path`)
  HAFEN_RELEASES: https://example.com/hafen/releases/download # it has a directory vVERSION for each release
  HAFEN_VERSION: 0.4.0 # the version that your nodes run
  HAFEN_SHA256: fill-in # the checksum of its archive, from SHA256SUMS
  CODE_SECURITY: "no" # "yes" if the repository is private and has GitHub Code Security
jobs:
  hafen:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
      - name: Install hafen
        run: |
          if ! command -v hafen; then
            name=hafen-$HAFEN_VERSION-$(uname -m) dir=$(mktemp -d)
            curl -fsSL --retry 3 -o "$dir/archive" "$HAFEN_RELEASES/v$HAFEN_VERSION/$name.tar.gz"
            echo "$HAFEN_SHA256  $dir/archive" | sha256sum --check
            tar -xzf "$dir/archive" -C "$dir"
            echo "$dir/$name/bin" >> "$GITHUB_PATH"
          fi
      # Findings become annotations of their lines. Exit code 1 means findings, and 2 an unknown result.
      - name: Check
        run: hafen validate "$MANIFESTS" --agents snapshot --deny-warnings -o github
      - name: Write the findings down
        if: always()
        run: hafen validate "$MANIFESTS" --agents snapshot -o sarif-github > hafen.sarif || test $? -eq 1
      - name: Show the findings under Security
        if: always() && (!github.event.repository.private || env.CODE_SECURITY == 'yes')
        uses: github/codeql-action/upload-sarif@v4
        with:
          sarif_file: hafen.sarif
      - name: Play the scenarios
        run: if [ -d scenarios ]; then hafen simulate "$MANIFESTS" --suite scenarios; fi
      - name: Fetch how the cluster is
        id: state
        run: |
          if git fetch --depth 1 origin hafen-state; then
            git show FETCH_HEAD:state.json > "$RUNNER_TEMP/state.json"
            echo "known=yes" >> "$GITHUB_OUTPUT"
          fi
      - name: Plan
        if: steps.state.outputs.known == 'yes'
        # Exit code 113: a service has no eligible node. The comment names it, and the last step fails.
        run: |
          hafen plan "$MANIFESTS" --state "$RUNNER_TEMP/state.json" -o md > plan.md || test $? -eq 113
          cat plan.md >> "$GITHUB_STEP_SUMMARY"
      - name: Comment on the pull request
        # The token of a pull request from a fork may not write. Its plan is in the summary of the job.
        if: github.event.pull_request.head.repo.full_name == github.repository && steps.state.outputs.known == 'yes'
        env:
          GITHUB_TOKEN: ${{ github.token }}
        run: hafen comment --file plan.md
      # To merge a change that takes a service down, give the pull request the label `outage-planned`.
      - name: Nothing may go down
        if: steps.state.outputs.known == 'yes' && !contains(github.event.pull_request.labels.*.name, 'outage-planned')
        run: hafen plan "$MANIFESTS" --state "$RUNNER_TEMP/state.json" --fail-on outage,fence
