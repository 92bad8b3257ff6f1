# The static checks of `make check NAME=NAME`.

include tools/common.mk

# With fewer garbage collections the linter takes less time. The limit keeps it within the memory of a small machine.
# Each checkout has its own cache: cached findings carry absolute paths, and those of another checkout match no exclusion.
lint = GOGC=400 GOMEMLIMIT=5GiB GOLANGCI_LINT_CACHE="$(CURDIR)/.tools/lint-cache" "$(CURDIR)/$(TOOLS)/golangci-lint" run

.PHONY: all
all: vet format lint workflows tidy generated ## run the checks below but vuln, and the project's own rules (the default)
	@go test -count=1 ./tools/checks

.PHONY: vet
vet: ## run go vet
	@go vet ./...
	@go vet -tags localstack,release ./localstack-tests/...
	@go vet -tags cfnlint ./infra
	@go vet -tags rie ./functions/contract
	@go vet -tags versitygw,localstacks3,s3endpoint ./internal/store/blob/s3blob ./localstack-tests/s3
	@go vet -tags postgres $(postgres_packages)
	@go vet -tags clients,moreclients,postgres ./tests/external/clients ./tests/external/duckdb ./tests/compat
	@go vet -tags release,packaging,postgres ./tests/external/packaging
	@go vet -tags browser,postgres ./tests/external/console ./tools/site
	@cd bench && go vet -tags peers,postgres ./...

.PHONY: lint
lint: ## run golangci-lint
	@tools/install golangci-lint
	@$(lint) ./...
	@cd bench && $(lint) --config ../.golangci.yml ./...

.PHONY: workflows
workflows: ## check the GitHub workflows with actionlint
	@tools/install actionlint
	@$(TOOLS)/actionlint .github/workflows/*.yml

.PHONY: format
format: ## check that every Go file is formatted
	@tools/install gofumpt
	@bad=$$($(TOOLS)/gofumpt -l $$($(go_files))); \
	if [ -n "$$bad" ]; then echo "not formatted (make fmt):"; echo "$$bad"; exit 1; fi

.PHONY: tidy
tidy: ## check that go.mod and go.sum are tidy, and that no module was altered
	@go mod tidy -diff
	@go mod verify
	@cd bench && go mod tidy -diff && go mod verify

.PHONY: generated
generated: ## check that generated files are current
	@tools/generatecheck

.PHONY: vuln
vuln: ## run govulncheck, or report it as not run if its database (GOVULNDB) is unreachable
	@go run ./tools/vulncheck
