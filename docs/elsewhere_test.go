package docs_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// elsewhere lists the shell blocks that the tests of this package do not run, as "page: how the block begins". Each has the make
// target or test package that covers it, and the reason why it cannot run here. TestEveryBlockIsCovered checks that their commands
// and flags exist.
var elsewhere = map[string]struct{ by, why string }{
	"kubernetes.md: kubectl": {"make test SUITE=postgres", "needs a cluster"},
	"upgrading.md: helm":     {"make test SUITE=postgres", "needs a cluster"},
	"kubernetes.md: helm":    {"make test SUITE=postgres", "needs a cluster"},

	"monitoring.md: spillway deploy":            {"make test SUITE=aws", account},
	"README.md: go run ./cmd/spillway demo":     {"./cmd/spillway", minutes},
	"CONTRIBUTING.md: make test":                {"make test", minutes},
	"benchmarks.md: spillway bench":             {"./cmd/spillway", minutes},
	"batches.md: tools/peers":                   {"make test SUITE=bench", "installs other systems"},
	"postgres.md: make bench NAME=postgres":     {"make test SUITE=bench", minutes},
	"jobs.md: make bench NAME=jobs":             {"make test SUITE=bench", minutes},
	"job-features.md: make bench NAME=features": {"make test SUITE=bench", minutes},
	"single.md: make bench NAME=single":         {"make test SUITE=bench", minutes},
	"tenants.md: make bench NAME=tenants":       {"make test SUITE=bench", minutes},
	"steady.md: make bench NAME=steady":         {"make test SUITE=bench", minutes},
	"transfers.md: make bench NAME=transfers":   {"make test SUITE=bench", minutes},
	"postgres.md: go test -tags postgres":       {"./tests/perf/vacuum", "is a test with a server of its own"},
	"README.md: pip install ./":                 {"make test SUITE=clients", "needs Node.js and Python"},
	"scaling.md: go run ./tools/flood":          {"./tests/perf/flood", minutes},
	"README.md: go test ./tests/compat ./":      {"./tests/compat", "writes to the checkout"},
	"README.md: go test ./tests/compat -r":      {"./tests/compat", "writes to the checkout"},
	"testing.md: go run ./cmd/spillway-sim":     {"./cmd/spillway-sim", minutes},
	"testing.md: SPILLWAY_TEST_PROFILE=":        {"./tests/system/faultsweep", minutes},
	"aws.md: spillway policy":                   {"./cmd/spillway", account},
	"aws.md: make deploy ":                      {"make test SUITE=aws", account},
	"aws.md: eval":                              {"make test SUITE=aws", account},
	"aws.md: go get":                            {"make test SUITE=infra", "needs Node.js"},
	"aws.md: spillway deploy":                   {"make test SUITE=aws", account},
	"running.md: sudo useradd":                  {"make test SUITE=packaging", "changes the machine"},
	"running.md: sudo install":                  {"make test SUITE=packaging", "changes the machine"},
	"backup-and-recovery.md: sudo":              {"./cmd/spillway", "changes the machine"},
	"running.md: SPILLWAY_TOKEN=":               {"make test SUITE=packaging", "needs a container engine"},
	"triggers.md: spillway trigger add":         {"make test SUITE=aws", account},
	"architecture.md: tools/apitypes":           {"make test", "writes to the checkout"},
	"installing.md: docker run":                 {"make test SUITE=packaging", "needs a container engine"},
	"sqs-access.md: keys=":                      {"make test SUITE=aws", account},
	"aws.md: unzip":                             {"make test SUITE=aws", account},
	"aws.md: aws cloudformation":                {"make test SUITE=aws", account},

	"README.md: clone=$PWD":                         {"make test SUITE=clients", "needs Node.js"},
	"README.md: mkdir vendor":                       {"make test SUITE=aws", account},
	"README.md: aws cognito-idp":                    {"make test SUITE=aws", account},
	"README.md: go run ./examples/embedded":         {"make test SUITE=clients", "runs with the other examples"},
	"README.md: make test SUITE=clients TESTFLAGS=": {"make test SUITE=clients", "needs Node.js and Python"},
	"README.md: make test SUITE=sdk-python":         {"make test SUITE=sdk-python", "needs Python"},

	"aws-servers.md: aws dynamodb create-table": {"make test SUITE=aws", account},
	"aws-recovery.md: printf ID":                {"./internal/store/bucketowner", account},
	"aws-recovery.md: spillway restore":         {"make test SUITE=aws", account},

	"local-aws.md: make local-aws":                  {"make test SUITE=aws", emulator},
	"local-aws.md: . out/local-aws":                 {"make test SUITE=aws", emulator},
	"local-aws.md: make release":                    {"make test SUITE=aws", emulator},
	"local-aws.md: spillway selftest":               {"make test SUITE=aws", emulator},
	"local-aws.md: cdk deploy":                      {"make test SUITE=aws", emulator},
	"local-aws.md: checkout=":                       {"make test SUITE=aws", emulator},
	"local-aws.md: spillway read":                   {"make test SUITE=aws", emulator},
	"local-aws.md: aws cloudformation delete-stack": {"make test SUITE=aws", emulator},

	"README.md: pip install ../../sdk/python": {"make test SUITE=clients", "needs Python"},
	"README.md: spillway outbox sql >":        {"make test SUITE=clients", "needs Python and PostgreSQL"},
	"README.md: spillway serve --config":      {"make test SUITE=clients", "needs Python and PostgreSQL"},
	"README.md: curl http://127.0.0.1:8000/b": {"make test SUITE=clients", "needs Python and PostgreSQL"},

	"lean.md: make deploy CONTEXT='-c preset=lean' ": {"make test SUITE=aws", account},
	"lean.md: make deploy CONTEXT='-c preset=lean -": {"make test SUITE=aws", account},
	"lean.md: export SPILLWAY_ENDPOINT":              {"make test SUITE=aws", account},

	"postgresql-backup.md: spillway takeover": {"make test SUITE=postgres", "needs a bucket"},
	"postgresql-backup.md: aws s3 sync":       {"make test SUITE=postgres", "needs two buckets"},
	"postgresql.md: export AWS":               {"./tests/system/restore", "needs a bucket"},
	"high-availability.md: SPILLWAY_TOKEN=":   {"./tests/external/packaging", "needs a container engine"},

	"installing.md: make static":                    {"make test SUITE=packaging", "changes the machine"},
	"installing.md: docker build":                   {"make test SUITE=packaging", "needs a container engine"},
	"installing.md: CHART=":                         {"make test SUITE=postgres", "needs Helm"},
	"installing.md: make release":                   {"make test SUITE=aws", "needs Node.js"},
	"installing.md: make -C":                        {"make test SUITE=release-dry-run", minutes},
	"installing.md: go mod edit":                    {"./pkg/client", "needs another module, whose dependencies it downloads"},
	"installing.md: pip install \"$clone":           {"make test SUITE=clients", "needs Python"},
	"installing.md: npm install \"git+":             {"make test SUITE=clients", "needs Node.js"},
	"installing.md: release=":                       {"make test SUITE=release-dry-run", published},
	"releasing.md: make test SUITE=release-dry-run": {"make test SUITE=release-dry-run", minutes},
	"releasing.md: git tag":                         {"./tools/release", "publishes a release"},
}

const (
	published = "needs a published release"
	minutes   = "takes minutes"
	account   = "needs an AWS account"
	emulator  = "needs the AWS emulator"
)

// TestTargets checks that the packages named in elsewhere exist, and so do the make targets, suites, checks and benchmarks
// named there or in any page.
func TestTargets(t *testing.T) {
	all := ""
	for begin, block := range elsewhere {
		if _, err := os.Stat(filepath.Join("..", block.by)); err != nil && !strings.HasPrefix(block.by, "make ") {
			t.Errorf("%q: %v", begin, err)
		}
		all += "\n" + block.by
	}
	for _, text := range pages(t) {
		all += "\n" + text
	}
	for file, command := range map[string]string{
		"Makefile": "make ", "tests/suites.mk": "make test SUITE=", "tools/checks.mk": "make check NAME=", "bench/benchmarks.mk": "make bench NAME=",
	} {
		makefile, err := os.ReadFile(filepath.Join("..", file))
		if err != nil {
			t.Fatal(err)
		}
		for _, found := range regexp.MustCompile("(?:`|\n)"+command+"([a-z][a-z0-9-]*)").FindAllStringSubmatch(all, -1) {
			if found[1] != "help" && !strings.Contains(string(makefile), "\n"+found[1]+":") {
				t.Errorf("%s has no target %q", file, found[1])
			}
		}
	}
}
