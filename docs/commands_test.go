package docs_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// Every shell block in the documentation must be listed here, as "page: how the block begins".
//
// typed lists the blocks that need only Go and the program; TestCommands runs them. elsewhere lists the rest, each with
// the make target or test package that covers it and the reason why it cannot run here. TestCommands checks only that
// their commands and flags exist. An unlisted block fails the test and is not run.
var (
	typed = []string{
		"README.md: go build -o spillway ./cmd/spillway",
		"README.md: ./spillway topic create",
		"README.md: orders=http://127.0.0.1:8080/",
		"backup-and-recovery.md: export SPILLWAY_TOKEN_FILE",
		"backup-and-recovery.md: spillway fsck --bodies",
		"backup-and-recovery.md: kill $!",
		"cli.md: spillway topic create shop.orders",
		"cli.md: apt-cache dumpavail",
		"concepts.md: spillway topic create purchases",
		"concepts.md: spillway topic create visits",
		"export-and-import.md: seq 10",
		"export-and-import.md: new=http://127.0.0.1:8080 ",
		"files.md: spillway topic create payments",
		"filters.md: spillway topic create tickets",
		"filters.md: spillway topic create calls",
		"filters.md: spillway topic create exports",
		"reader-groups.md: spillway topic create articles",
		"redrive.md: spillway topic create mail.failed",
		"reminders.md: spillway topic create reminders",
		"running.md: go install ./cmd/spillway    # or",
		"running.md: umask",
		"running.md: echo '  shop.next",
		"running.md: go install ./cmd/spillway    # in",
		"scaling.md: spillway topic create clicks",
		"scaling.md: spillway topic update clicks",
		"schedules.md: spillway topic create reports",
		"streams.md: spillway produce chores",
		"streams.md: spillway topic create invoices",
		"streams.md: seq 100",
		"streams.md: spillway topic create ledger",
		"streams.md: read_at=",
		"triggers.md: spillway topic create signups",
		"triggers.md: spillway topic create visits",
		"troubleshooting.md: spillway topic create parcels",
		"troubleshooting.md: spillway pending list",
		"troubleshooting.md: spillway peek",
		"troubleshooting.md: spillway dead-letters",
		"webhooks.md: spillway topic create deliveries",
		"writing-a-worker.md: spillway topic create jobs",
		"writing-a-worker.md: go run ./worker",
		"writing-a-worker.md: spillway topic create urgent",
	}
	elsewhere = map[string]struct{ by, why string }{
		"README.md: go run ./cmd/spillway demo":     {"./cmd/spillway", minutes},
		"CONTRIBUTING.md: make test":                {"make test", minutes},
		"performance.md: spillway bench":            {"./cmd/spillway", minutes},
		"README.md: tools/peers":                    {"make test-bench", "installs other systems"},
		"postgres.md: make bench-postgres":          {"make test-bench", minutes},
		"postgres.md: go test -tags postgres":       {"./tests/perf/vacuum", "is a test with a server of its own"},
		"README.md: pip install ./":                 {"make test-clients", "needs Node.js and Python"},
		"README.md: go test ./tests/compat ./":      {"./tests/compat", "writes to the checkout"},
		"README.md: go test ./tests/compat -r":      {"./tests/compat", "writes to the checkout"},
		"testing.md: go run ./cmd/spillway-sim":     {"./cmd/spillway-sim", minutes},
		"testing.md: go test ./tests/sim":           {"./tests/sim", minutes},
		"testing.md: make model":                    {"./tests/system/engine", minutes},
		"aws.md: make deploy ":                      {"make test-aws", account},
		"aws.md: export SPILLWAY_ENDPOINT":          {"make test-aws", account},
		"aws.md: aws dynamodb create-table":         {"make test-aws", account},
		"aws.md: eval":                              {"make test-aws", account},
		"aws.md: printf ID":                         {"./internal/store/bucketowner", account},
		"aws.md: at=2026-12-21":                     {"make test-aws", account},
		"aws.md: go get":                            {"make test-infra", "needs Node.js"},
		"aws.md: tools/ministack serve":             {"make test-aws", "needs Node.js and Python"},
		"aws.md: go run ./tools/release":            {"make test-aws", "needs Node.js and Python"},
		"aws.md: spillway deploy":                   {"make test-aws", account},
		"running.md: make static":                   {"make test-packaging", "changes the machine"},
		"running.md: SPILLWAY_TOKEN=":               {"make test-packaging", "needs a container engine"},
		"backup-and-recovery.md: export AWS_REGION": {"./tests/system/restore", "needs a bucket"},
		"triggers.md: spillway trigger add":         {"make test-aws", account},
		"README.md: docker run":                     {"make test-packaging", "needs a container engine"},
		"moving.md: spillway serve --test-mode":     {"./cmd/spillway", "runs until it is stopped"},
		"sqs-access.md: keys=":                      {"make test-aws", account},
		"aws.md: unzip":                             {"make test-aws", account},
		"aws.md: aws cloudformation":                {"make test-aws", account},

		"README.md: pip install \"git+":           {"make test-clients", "needs Node.js and Python"},
		"README.md: pip install \"$clone":         {"make test-clients", "needs Python"},
		"README.md: clone=$PWD":                   {"make test-clients", "needs Node.js"},
		"README.md: go run ./examples/embedded":   {"make test-clients", "runs with the other examples"},
		"README.md: make test-clients TESTFLAGS=": {"make test-clients", "needs Node.js and Python"},

		"outbox.md: export SPILLWAY_OUTBOX": {"make test-clients", "runs with the other examples"},

		"README.md: pip install ../../sdk/python": {"make test-clients", "needs Python"},
		"README.md: spillway outbox sql >":        {"make test-clients", "needs Python and PostgreSQL"},
		"README.md: spillway serve --config":      {"make test-clients", "needs Python and PostgreSQL"},
		"README.md: curl http://127.0.0.1:8000/b": {"make test-clients", "needs Python and PostgreSQL"},

		"lean.md: make deploy CONTEXT='-c preset=lean' ": {"make test-aws", account},
		"lean.md: make deploy CONTEXT='-c preset=lean -": {"make test-aws", account},
		"lean.md: export SPILLWAY_ENDPOINT":              {"make test-aws", account},

		"high-availability.md: umask":                    {"./docs", database},
		"high-availability.md: export SPILLWAY_POSTGRES": {"./docs", database},
		"high-availability.md: seq 1 1000":               {"./docs", database},
		"high-availability.md: pg_ctl stop":              {"./docs", database},
		"high-availability.md: mv node1":                 {"./docs", database},
		"postgresql.md: export AWS":                      {"./tests/system/restore", "needs a bucket"},
		"high-availability.md: head -c":                  {"./docs", database},
		"backup-and-recovery.md: echo hello":             {"./docs", database},
		"backup-and-recovery.md: kill $second":           {"./docs", database},
		"backup-and-recovery.md: spillway backup moved":  {"./docs", database},
		"backup-and-recovery.md: spillway restore s3:":   {"./tests/system/restore", "needs a bucket"},
		"backup-and-recovery.md: spillway fsck --backup": {"./tests/system/restore", "needs a bucket"},
		"backup-and-recovery.md: pg_dump":                {"./docs", database},
		"high-availability.md: SPILLWAY_TOKEN=":          {"./tests/external/packaging", "needs a container engine"},
		"high-availability.md: kubectl":                  {"./tests/external/packaging", "needs Kubernetes"},
	}
)

const (
	minutes = "takes minutes"
	account = "needs an AWS account"
	// database marks the blocks that TestPostgresCommands runs, under the build tag postgres.
	database = "needs PostgreSQL"
)

// fence matches a code block, and captures its language and its code.
var fence = regexp.MustCompile("\n```(\\w*)\n((?s:.*?)\n)```\n")

// TestMain lets the test binary act as curl, which may not be installed.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) != "curl" {
		os.Exit(m.Run())
	}
	if err := curl(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// curl implements the flags that the documentation uses. Unlike the real curl, it fails on an error status or on an
// error in the response body.
func curl(args []string) error {
	var url, method, body string
	var retries int
	header := http.Header{}
	for ; len(args) > 0; args = args[1:] {
		if !strings.HasPrefix(args[0], "-") {
			url = args[0]
			continue
		}
		if args[0] == "-s" || args[0] == "-fs" || args[0] == "--retry-connrefused" {
			continue
		}
		flag, value := args[0], args[1]
		args = args[1:]
		switch flag {
		case "-X":
			method = value
		case "-H":
			name, text, _ := strings.Cut(value, ": ")
			header.Set(name, text)
		case "-d":
			method, body = http.MethodPost, value
		case "--retry":
			retries, _ = strconv.Atoi(value)
		case "--retry-delay": // always a second
		default:
			return fmt.Errorf("curl: unsupported flag %s", flag)
		}
	}
	err := request(method, url, body, header)
	for ; err != nil && retries > 0; retries-- {
		time.Sleep(time.Second)
		err = request(method, url, body, header)
	}
	return err
}

func request(method, url, body string, header http.Header) error {
	req, err := http.NewRequestWithContext(context.Background(), method, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header = header
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	response, err := io.ReadAll(resp.Body)
	fmt.Println(string(response))
	if err == nil && (resp.StatusCode >= 400 || strings.Contains(string(response), `"error"`)) {
		err = fmt.Errorf("curl: %s", resp.Status)
	}
	return err
}

// pages yields the path and text of every Markdown file in the repository, in lexical order.
func pages(t *testing.T) iter.Seq2[string, string] {
	return func(yield func(path, text string) bool) {
		err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
			name := d.Name()
			switch {
			case err != nil:
				return err
			case d.IsDir() && (len(name) > 2 && name[0] == '.' || name == "testdata" || name == "node_modules" || name == "out"):
				return fs.SkipDir
			case d.IsDir() || filepath.Ext(name) != ".md":
				return nil
			}
			text, err := os.ReadFile(path)
			if err == nil && !yield(path, string(text)) {
				err = fs.SkipAll
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

// TestCommands runs the documentation's shell blocks page by page in one folder, against the server that the README
// starts. The two pages that start and stop their own server run afterwards, as one script.
func TestCommands(t *testing.T) {
	s := newSession(t)
	unseen := make(map[string]bool)
	for _, begin := range slices.Concat(typed, slices.Collect(maps.Keys(elsewhere))) {
		unseen[begin] = true
	}
	var running, backup string
	for page, text := range pages(t) {
		for _, block := range fence.FindAllStringSubmatch(text, -1) {
			language, code := block[1], block[2]
			if language == "go" {
				s.program(code)
			}
			if language != "" && language != "sh" {
				continue
			}
			known := ""
			for begin := range unseen {
				if strings.HasPrefix(filepath.Base(page)+": "+code, begin) {
					known = begin
				}
			}
			delete(unseen, known)
			switch {
			case language == "" || known == "":
				t.Errorf("%s: this block has no language, or is listed in neither typed nor elsewhere:\n%s", page, code)
			case elsewhere[known].why == "" && filepath.Base(page) == "running.md":
				running += code
			case elsewhere[known].why == "" && filepath.Base(page) == "backup-and-recovery.md":
				backup += code
			case elsewhere[known].why == "":
				s.run(page, code)
			case elsewhere[known].why == database:
				// TestPostgresCommands runs the block.
			default:
				// --help validates the command and its flags without running it.
				for _, line := range regexp.MustCompile(`(?m)^spillway [^|&;#>\n\\]+`).FindAllString(code, -1) {
					s.run(page, strings.TrimSpace(line)+" --help")
				}
			}
		}
		if filepath.Base(page) == "writing-a-worker.md" {
			s.priorityWorker(page, text)
		}
	}
	s.terminal(running + backup)
	for begin := range unseen {
		t.Errorf("no page has the listed block %q", begin)
	}
}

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

// session is the working folder in which shell blocks run.
type session struct {
	t         *testing.T
	root, dir string
	// url is the address of the running server, or documented before it has started.
	url string
}

// documented is the server address that the documentation uses.
const documented = "http://127.0.0.1:8080"

func newSession(t *testing.T) *session {
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	s := &session{t: t, root: root, dir: t.TempDir(), url: documented}
	if err := os.Symlink(self, filepath.Join(s.dir, "curl")); err != nil {
		t.Fatal(err)
	}
	const packages = "#!/bin/sh\nprintf 'Package: a\\nVersion: 1\\n\\nPackage: b\\nSource: a\\n\\n'\n"
	if err := os.WriteFile(filepath.Join(s.dir, "apt-cache"), []byte(packages), 0o700); err != nil { // #nosec G306 -- a program
		t.Fatal(err)
	}
	// Put the program that the README builds on PATH, and make sure that no block can reach AWS.
	t.Setenv("PATH", s.dir+string(filepath.ListSeparator)+os.Getenv("PATH"))
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_EC2_METADATA_DISABLED": "true", "AWS_ACCESS_KEY_ID": "none", "AWS_SECRET_ACCESS_KEY": "none",
	} {
		t.Setenv(name, value)
	}
	return s
}

// program saves a Go block, so that a later `go run ./worker` finds it through an overlay.
func (s *session) program(code string) {
	source := filepath.Join(s.dir, "worker.go")
	overlay, err := json.Marshal(map[string]map[string]string{"Replace": {filepath.Join(s.root, "worker", "main.go"): source}})
	if err != nil {
		s.t.Fatal(err)
	}
	for path, text := range map[string]string{source: strings.ReplaceAll(code, documented, s.url), "overlay.json": string(overlay)} {
		if !filepath.IsAbs(path) {
			path = filepath.Join(s.dir, path)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			s.t.Fatal(err)
		}
	}
}

// priorityWorker runs the page's Go worker with the constructor from its section on priorities.
func (s *session) priorityWorker(page, text string) {
	_, code, _ := strings.Cut(text, "\n```go\n")
	code, _, _ = strings.Cut(code, "```")
	constructor := regexp.MustCompile(`client\.NewPriorityConsumer\(.*\)`).FindString(text)
	s.program(regexp.MustCompile(`client\.NewConsumer\(.*\)`).ReplaceAllLiteralString(code, constructor))
	s.run(page, `spillway produce urgent --body '{"order": 19}'; go run ./worker | grep 'order 19'`)
}

// terminal runs blocks that start and stop their own servers, in one shell and a separate folder.
func (s *session) terminal(code string) {
	const started = ` &
until [ -s address ]; do kill -0 $!; sleep 0.02; done; export SPILLWAY_ENDPOINT=$(cat address)
`
	script := strings.NewReplacer("go install ", "go install -C "+s.root+" ", " &\n", started).Replace(code)
	cmd := exec.CommandContext(s.t.Context(), "sh", "-e", "-c", "trap 'kill $!; wait' EXIT\n"+script)
	cmd.Dir = s.t.TempDir()
	cmd.Env = append(cmd.Environ(), "GOBIN="+s.dir, "SPILLWAY_LISTEN=127.0.0.1:0", "SPILLWAY_ADDRESS_FILE=address")
	if out, err := cmd.CombinedOutput(); err != nil {
		s.t.Errorf("%v\n%s\n%s", err, code, out)
	}
}

// run executes one block. Builds read the checkout and write to the session's folder. A server listens on a free port
// and keeps running until the test ends.
func (s *session) run(page, code string) {
	const address = "address"
	script := strings.NewReplacer(
		"go build -o ", "go build -C "+s.root+" -o "+s.dir+"/",
		"go run ", "go run -C "+s.root+" -overlay "+s.dir+"/overlay.json ",
		"./spillway serve", "exec ./spillway serve --listen 127.0.0.1:0 --address-file "+address,
		documented, s.url,
	).Replace(code)
	cmd := exec.CommandContext(s.t.Context(), "sh", "-e", "-c", script)
	cmd.Dir = s.dir
	if !strings.Contains(script, address) {
		if out, err := cmd.CombinedOutput(); err != nil {
			s.t.Errorf("%s: %v\n%s\n%s", page, err, code, out)
		}
		return
	}
	if err := cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = cmd.Wait() }) // the canceled test context has killed it
	for end := time.Now().Add(time.Minute); s.url == documented; time.Sleep(10 * time.Millisecond) {
		if text, err := os.ReadFile(filepath.Join(s.dir, address)); err == nil {
			s.url = strings.TrimSpace(string(text))
		} else if time.Now().After(end) {
			s.t.Fatalf("%s: the server did not start:\n%s", page, code)
		}
	}
	s.t.Setenv("SPILLWAY_ENDPOINT", s.url)
}
