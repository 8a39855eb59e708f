name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build the packages, and run them on both architectures
        run: sudo --preserve-env env "PATH=$PATH" cargo xtask test --suites dist
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          # Fails if the tag is not the version that was built.
          ls "target/dist/shoal-${GITHUB_REF_NAME#v}-x86_64.tar.gz"
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." target/dist/*
