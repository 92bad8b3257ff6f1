# What the Makefile shares with the files of its suites, checks and benchmarks.
#
# Write for what macOS ships: make 3.81, bash 3.2 and BSD tools. The checkout's path may contain spaces.

# make 3.81 ignores .SHELLFLAGS.
SHELL := /usr/bin/env bash -euo pipefail
MAKEFLAGS += --no-print-directory
.DEFAULT_GOAL := help
.NOTPARALLEL:

TOOLS := .tools/bin
BIN   := bin
OUT   := out

# Extra flags for every `go test`: make test TESTFLAGS='-run TestHead -v'
TESTFLAGS ?=
# The test files with the build tag postgres.
postgres_files = $$(grep -rlx --include='*_test.go' '//go:build postgres' cmd docs internal pkg tests)
# Turns paths of files in the checkout into their packages.
to_packages = sed -e 's|/[^/]*$$||' -e 's|^|./|' | sort -u
postgres_packages = $$(printf '%s\n' $(postgres_files) | $(to_packages))
build_release = go run ./tools/release -version '$(VERSION)' -artifacts '$(ARTIFACTS)' -systems '$(PLATFORM)' -arch '$(ARCH)'
# Hidden folders, testdata and installed packages are not ours to format.
go_files = find . \( -name '.?*' -o -name testdata -o -name node_modules -o -name cdk.out \) -prune -o -name '*.go' -print

.PHONY: help
help:
	@awk -F ':.*## ' '/^##@ / { printf "%s%s\n", gap, substr($$0, 5); gap = "\n" } /^[a-z0-9-]+:.*## / { printf "  %-18s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

.PHONY: need-node
need-node:
	@command -v node >/dev/null || { echo "the CDK runs in Node.js, and there is no node in PATH: install Node.js 26 or newer" >&2; exit 1; }
