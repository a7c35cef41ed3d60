# The test suite repeats fixed seeds. These jobs search with new ones, and their logs name any seed or input that fails.
name: campaigns
on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  campaign:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        command:
          - make sim SEEDS=1000 FIRST="$((GITHUB_RUN_NUMBER * 1000))"
          - make recoveries ARGS="--first $((GITHUB_RUN_NUMBER * 200))"
          - make fuzz
          - make test ARGS=--hypothesis-profile=search
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: ${{ matrix.command }}

  comparison:
    runs-on: ubuntu-latest
    container:
      image: python:3.11-bookworm # It has HAProxy 2.6.
      options: --privileged # Each day runs in its own namespaces.
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The last release is read from the history.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" # The container's user does not own it.
      - run: apt-get update && apt-get install -y --no-install-recommends haproxy nginx iproute2 debian-archive-keyring
      - run: make compare ARGS="--minutes 60 --first $((GITHUB_RUN_NUMBER * 1000))"
