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
	"kubernetes.md: kubectl": {"make test-postgres", "needs a cluster"},
	"kubernetes.md: helm":    {"make test-postgres", "needs a cluster"},

	"monitoring.md: spillway deploy":        {"make test-aws", account},
	"README.md: go run ./cmd/spillway demo": {"./cmd/spillway", minutes},
	"CONTRIBUTING.md: make test":            {"make test", minutes},
	"performance.md: spillway bench":        {"./cmd/spillway", minutes},
	"README.md: tools/peers":                {"make test-bench", "installs other systems"},
	"postgres.md: make bench-postgres":      {"make test-bench", minutes},
	"jobs.md: make bench-jobs":              {"make test-bench", minutes},
	"job-features.md: make bench-features":  {"make test-bench", minutes},
	"single.md: make bench-single":          {"make test-bench", minutes},
	"steady.md: make bench-steady":          {"make test-bench", minutes},
	"transfers.md: make bench-transfers":    {"make test-bench", minutes},
	"postgres.md: go test -tags postgres":   {"./tests/perf/vacuum", "is a test with a server of its own"},
	"README.md: pip install ./":             {"make test-clients", "needs Node.js and Python"},
	"scaling.md: go run ./tools/flood":      {"./tests/perf/flood", minutes},
	"README.md: go test ./tests/compat ./":  {"./tests/compat", "writes to the checkout"},
	"README.md: go test ./tests/compat -r":  {"./tests/compat", "writes to the checkout"},
	"testing.md: go run ./cmd/spillway-sim": {"./cmd/spillway-sim", minutes},
	"testing.md: go test ./tests/sim":       {"./tests/sim", minutes},
	"testing.md: make model":                {"./tests/system/engine", minutes},
	"testing.md: SPILLWAY_TEST_PROFILE=":    {"./tests/system/faultsweep", minutes},
	"aws.md: spillway policy":               {"./cmd/spillway", account},
	"aws.md: make deploy ":                  {"make test-aws", account},
	"aws.md: eval":                          {"make test-aws", account},
	"aws.md: go get":                        {"make test-infra", "needs Node.js"},
	"aws.md: spillway deploy":               {"make test-aws", account},
	"running.md: sudo useradd":              {"make test-packaging", "changes the machine"},
	"running.md: sudo install":              {"make test-packaging", "changes the machine"},
	"backup-and-recovery.md: sudo":          {"./cmd/spillway", "changes the machine"},
	"running.md: SPILLWAY_TOKEN=":           {"make test-packaging", "needs a container engine"},
	"triggers.md: spillway trigger add":     {"make test-aws", account},
	"architecture.md: tools/apitypes":       {"make test", "writes to the checkout"},
	"delays.md: go run ./tools/flood":       {"./tests/perf/flood", minutes},
	"README.md: docker run":                 {"make test-packaging", "needs a container engine"},
	"sqs-access.md: keys=":                  {"make test-aws", account},
	"aws.md: unzip":                         {"make test-aws", account},
	"aws.md: aws cloudformation":            {"make test-aws", account},

	"README.md: clone=$PWD":                   {"make test-clients", "needs Node.js"},
	"README.md: mkdir vendor":                 {"make test-aws", account},
	"README.md: aws cognito-idp":              {"make test-aws", account},
	"README.md: go run ./examples/embedded":   {"make test-clients", "runs with the other examples"},
	"README.md: make test-clients TESTFLAGS=": {"make test-clients", "needs Node.js and Python"},

	"aws-servers.md: aws dynamodb create-table": {"make test-aws", account},
	"aws-recovery.md: printf ID":                {"./internal/store/bucketowner", account},
	"aws-recovery.md: spillway restore":         {"make test-aws", account},

	"local-aws.md: make local-aws":                  {"make test-aws", emulator},
	"local-aws.md: . out/local-aws":                 {"make test-aws", emulator},
	"local-aws.md: make release":                    {"make test-aws", emulator},
	"local-aws.md: spillway selftest":               {"make test-aws", emulator},
	"local-aws.md: cdk deploy":                      {"make test-aws", emulator},
	"local-aws.md: checkout=":                       {"make test-aws", emulator},
	"local-aws.md: spillway read":                   {"make test-aws", emulator},
	"local-aws.md: aws cloudformation delete-stack": {"make test-aws", emulator},

	"README.md: pip install ../../sdk/python": {"make test-clients", "needs Python"},
	"README.md: spillway outbox sql >":        {"make test-clients", "needs Python and PostgreSQL"},
	"README.md: spillway serve --config":      {"make test-clients", "needs Python and PostgreSQL"},
	"README.md: curl http://127.0.0.1:8000/b": {"make test-clients", "needs Python and PostgreSQL"},

	"lean.md: make deploy CONTEXT='-c preset=lean' ": {"make test-aws", account},
	"lean.md: make deploy CONTEXT='-c preset=lean -": {"make test-aws", account},
	"lean.md: export SPILLWAY_ENDPOINT":              {"make test-aws", account},

	"postgresql-backup.md: spillway takeover": {"make test-postgres", "needs a bucket"},
	"postgresql-backup.md: aws s3 sync":       {"make test-postgres", "needs two buckets"},
	"postgresql.md: export AWS":               {"./tests/system/restore", "needs a bucket"},
	"high-availability.md: SPILLWAY_TOKEN=":   {"./tests/external/packaging", "needs a container engine"},

	"installing.md: make static":             {"make test-packaging", "changes the machine"},
	"installing.md: docker build":            {"make test-packaging", "needs a container engine"},
	"installing.md: CHART=":                  {"make test-postgres", "needs Helm"},
	"installing.md: make release":            {"make test-aws", "needs Node.js"},
	"installing.md: make -C":                 {"make release-dry-run", minutes},
	"installing.md: go mod edit":             {"./pkg/client", "needs another module, whose dependencies it downloads"},
	"installing.md: pip install \"$clone":    {"make test-clients", "needs Python"},
	"installing.md: npm install \"git+":      {"make test-clients", "needs Node.js"},
	"installing.md: release=":                {"make release-dry-run", published},
	"installing.md: docker pull":             {"make release-dry-run", published},
	"installing.md: helm pull":               {"make release-dry-run", published},
	"installing.md: go get":                  {"make release-dry-run", published},
	"installing.md: pip install spillway-mq": {"make release-dry-run", published},
	"installing.md: npm install spillway-mq": {"make release-dry-run", published},
	"releasing.md: make release-dry-run":     {"make release-dry-run", minutes},
	"releasing.md: git tag":                  {"./tools/release", "publishes a release"},
}

const (
	published = "needs a published release"
	minutes   = "takes minutes"
	account   = "needs an AWS account"
	emulator  = "needs the AWS emulator"
)

// TestTargets checks that the packages and make targets named in elsewhere, and the make targets named in any page, exist.
func TestTargets(t *testing.T) {
	makefile, err := os.ReadFile("../Makefile")
	if err != nil {
		t.Fatal(err)
	}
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
	for _, found := range regexp.MustCompile("(?:`|\n)make ([a-z][a-z0-9-]*)").FindAllStringSubmatch(all, -1) {
		if !strings.Contains(string(makefile), "\n"+found[1]+":") {
			t.Errorf("the Makefile has no target %q", found[1])
		}
	}
}
