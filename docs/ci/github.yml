# Checks of hafen for a repository of manifests on GitHub: copy it to .github/workflows/hafen.yml.
#
# No credentials of the cluster are needed. What a change would do is planned against a copy of the cluster's state without
# secrets, which a node puts on the branch `hafen-state` (README.md beside this file). Without that branch nothing is planned.
name: hafen
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
  pull-requests: write # for the comment
  security-events: write # for the findings
  actions: read # for the findings of a private repository
env:
  MANIFESTS: . # the directory that the cluster follows (`source.path`)
  HAFEN_SOURCE: https://example.com/hafen.git # where your hafen is from
  HAFEN_VERSION: main # the branch or tag that your nodes run
  CODE_SECURITY: "no" # "yes" if the repository is private and has GitHub Code Security
jobs:
  hafen:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
      - name: Install hafen
        run: command -v hafen || (cd "$(mktemp -d)" && git clone --depth 1 --branch "$HAFEN_VERSION" "$HAFEN_SOURCE" . && cargo install --locked --path .)
      # Findings become annotations of the lines they are about. Exit 1: findings; 2: it could not tell.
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
        # 113: a service would have no node. The comment says which, and the last step fails.
        run: |
          hafen plan "$MANIFESTS" --state "$RUNNER_TEMP/state.json" -o md > plan.md || test $? -eq 113
          cat plan.md >> "$GITHUB_STEP_SUMMARY"
      - name: Comment on the pull request
        # The token of a pull request from a fork may not write. Its plan is in the summary of the job.
        if: github.event.pull_request.head.repo.full_name == github.repository && steps.state.outputs.known == 'yes'
        env:
          GITHUB_TOKEN: ${{ github.token }}
        run: hafen comment --file plan.md
      # Whoever merges something that takes a service down says so, by the label `outage-planned`.
      - name: Nothing may go down
        if: steps.state.outputs.known == 'yes' && !contains(github.event.pull_request.labels.*.name, 'outage-planned')
        run: hafen plan "$MANIFESTS" --state "$RUNNER_TEMP/state.json" --fail-on outage,fence
