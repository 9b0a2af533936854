# Each job runs one of the commands in CONTRIBUTING.md or docs/install.md. Add checks to xtask, not here.
# .ci/run tests the CSI driver, and `dist` builds its image. `full kubernetes` needs cgroup v1, which these runners lack.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  check:
    name: ${{ matrix.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/run
          - cargo xtask full compat
          - cargo xtask dist
    container:
      # The system tests need Debian 12 and root. They create namespaces, cgroups, loop devices and FUSE mounts.
      image: rust:1.95-bookworm
      options: --privileged --init
      volumes:
        # Without this, a loop device that a test adds has no node in the container.
        - /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility checks build the released commits.
          fetch-depth: 0
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install rpmbuild, and the tools for a profile-guided build
        if: matrix.command == 'cargo xtask dist'
        run: |
          apt-get update -q && apt-get install -q -y --no-install-recommends rpm
          rustup component add llvm-tools
      - run: ${{ matrix.command }}
