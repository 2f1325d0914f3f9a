name: scheduled

on:
  schedule:
    - cron: "43 2 * * 1-6"
    - cron: "43 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all:
    strategy:
      fail-fast: false
      matrix:
        # Every night has test-all. On Sunday, it is part of test-versions.
        command: >-
          ${{ fromJSON(github.event.schedule == '43 2 * * 1-6'
            && '["make test-all"]'
            || '["make test-versions", "make mutants-gate", ".ci/run"]') }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
    # The tests need root on Debian. They mount disks, make namespaces, and start a container engine, whose files can't be on an overlay.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --shm-size 2g
      volumes: [/tmp, /var/cache]
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests build earlier releases
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: "20"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/install
      - run: ${{ matrix.command }}
