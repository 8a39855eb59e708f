name: Check

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: check-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          # The number of commits selects the share of tests.
          fetch-depth: 0
          persist-credentials: false
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run
