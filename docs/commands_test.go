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
	"strings"
	"testing"
	"time"
)

// typed has the shell blocks that need only Go and the program: page, and how the block begins. TestCommands types them.
// elsewhere has the others, with what runs the like (a target of make, or a package of tests) and why they are not typed: of
// those only the flags are looked at. A block in neither fails, and is not run.
var (
	typed = []string{
		"README.md: go build -o spillway ./cmd/spillway",
		"README.md: ./spillway topic create",
		"README.md: orders=http://127.0.0.1:8080/",
		"README.md: go run ./hello",
		"concepts.md: spillway topic create",
		"cli.md: spillway topic create shop.orders",
		"cli.md: spillway produce chores",
		"cli.md: spillway export shop.orders",
		"cli.md: new=http://127.0.0.1:8080 ",
		"cli.md: apt-cache dumpavail",
		"cli.md: spillway backup",
		"cli.md: spillway fsck",
		"files.md: spillway topic create payments",
		"filters.md: spillway topic create tickets",
		"reader-groups.md: spillway topic create articles",
		"running.md: go install ./cmd/spillway    # or",
		"running.md: umask",
		"running.md: echo '  shop.next",
		"running.md: export SPILLWAY_TOKEN_FILE",
		"running.md: go install ./cmd/spillway    # in",
		"running.md: kill",
		"scaling.md: spillway topic create clicks",
		"scaling.md: spillway topic update clicks",
		"schedules.md: spillway topic create reports",
		"redrive.md: spillway topic create mail.failed",
		"streams.md: spillway topic create invoices",
		"streams.md: seq 100",
		"streams.md: spillway topic create ledger",
		"streams.md: read_at=",
		"triggers.md: spillway topic create signups",
	}
	elsewhere = map[string]struct{ by, why string }{
		"README.md: go run ./cmd/spillway demo": {"./cmd/spillway", minutes},
		"CONTRIBUTING.md: make test":            {"make test", minutes},
		"performance.md: spillway bench":        {"./cmd/spillway", minutes},
		"README.md: tools/peers":                {"make test-bench", "installs other systems"},
		"README.md: pip install":                {"make test-clients", "needs Node.js and Python"},
		"README.md: go test ./tests/compat ./":  {"./tests/compat", "writes to the checkout"},
		"README.md: go test ./tests/compat -r":  {"./tests/compat", "writes to the checkout"},
		"testing.md: go run ./cmd/spillway-sim": {"./cmd/spillway-sim", minutes},
		"testing.md: go test ./tests/sim":       {"./tests/sim", minutes},
		"testing.md: make model":                {"./tests/system/management", minutes},
		"aws.md: make deploy ":                  {"make test-aws", account},
		"aws.md: export SPILLWAY_ENDPOINT":      {"make test-aws", account},
		"aws.md: aws dynamodb create-table":     {"make test-aws", account},
		"aws.md: eval":                          {"make test-aws", account},
		"aws.md: printf ID":                     {"./internal/store/bucketowner", account},
		"aws.md: at=2026-12-21":                 {"make test-aws", account},
		"aws.md: go get":                        {"make test-infra", "needs Node.js"},
		"aws.md: tools/ministack serve":         {"make test-aws", "needs Node.js and Python"},
		"releases.md: spillway deploy":          {"make test-aws", account},
		"running.md: make static":               {"make test-packaging", "changes the machine"},
		"running.md: SPILLWAY_TOKEN=":           {"make test-packaging", "needs a container engine"},
		"triggers.md: spillway trigger add":     {"make test-aws", account},
		"README.md: docker run":                 {"make test-packaging", "needs a container engine"},
		"sqs-access.md: docker run":             {"make test-packaging", "needs a container engine"},
		"sqs-access.md: keys=":                  {"make test-aws", account},
		"releases.md: unzip":                    {"make test-aws", account},
		"releases.md: aws cloudformation":       {"make test-aws", account},
	}
)

const (
	minutes = "takes minutes"
	account = "needs an AWS account"
)

// TestMain makes this test's binary stand in for curl, which a machine that has only Go may lack.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) != "curl" {
		os.Exit(m.Run())
	}
	if err := curl(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// curl makes a request with the flags that the documents use. Unlike the real one it fails where the server says that
// something did.
func curl(args []string) error {
	var url, method, body string
	header := http.Header{}
	for ; len(args) > 0; args = args[1:] {
		if !strings.HasPrefix(args[0], "-") {
			url = args[0]
			continue
		}
		if args[0] == "-s" {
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
		default:
			return fmt.Errorf("curl: %s is not known here", flag)
		}
	}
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
	answer, err := io.ReadAll(resp.Body)
	fmt.Println(string(answer))
	if err == nil && (resp.StatusCode >= 400 || strings.Contains(string(answer), `"error"`)) {
		err = fmt.Errorf("curl: %s", resp.Status)
	}
	return err
}

// pages gives the text of each document of the repository, by path.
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

// TestCommands types what the documents tell their readers to type, page by page in one folder, and runs the Go program of the
// README. The server that the README starts serves all pages.
func TestCommands(t *testing.T) {
	s := newSession(t)
	unseen := make(map[string]bool)
	for _, begin := range slices.Concat(typed, slices.Collect(maps.Keys(elsewhere))) {
		unseen[begin] = true
	}
	running := ""
	fence := regexp.MustCompile("\n```(\\w*)\n((?s:.*?)\n)```\n")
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
				t.Errorf("%s: a block without a language, or that is neither typed nor run elsewhere:\n%s", page, code)
			case elsewhere[known].why == "" && filepath.Base(page) == "running.md":
				running += code
			case elsewhere[known].why == "":
				s.run(page, code)
			default:
				// The program's commands and flags exist, at least. With --help nothing else happens.
				for _, line := range regexp.MustCompile(`(?m)^spillway [^|&;#\n\\]+`).FindAllString(code, -1) {
					s.run(page, strings.TrimSpace(line)+" --help")
				}
			}
		}
	}
	s.terminal(running)
	for begin := range unseen {
		t.Errorf("there is no block %q", begin)
	}
}

// TestTargets: what runs the other blocks exists, and so does every target of make that a page names.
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
			t.Errorf("there is no target %q of make", found[1])
		}
	}
}

// session is the folder in which the reader types.
type session struct {
	t         *testing.T
	root, dir string
	// url is the server's, once there is one.
	url string
}

// The server's address as the documents have it.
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
	// The program that the README builds is found from then on. Nothing here is to reach AWS, whatever a page says.
	t.Setenv("PATH", s.dir+string(filepath.ListSeparator)+os.Getenv("PATH"))
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_EC2_METADATA_DISABLED": "true", "AWS_ACCESS_KEY_ID": "none", "AWS_SECRET_ACCESS_KEY": "none",
	} {
		t.Setenv(name, value)
	}
	return s
}

// program keeps the README's Go program for `go run ./hello`.
func (s *session) program(code string) {
	source := filepath.Join(s.dir, "hello.go")
	overlay, err := json.Marshal(map[string]map[string]string{"Replace": {filepath.Join(s.root, "hello", "main.go"): source}})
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

// terminal types a page that starts and stops servers of its own, into one shell in a folder of its own.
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

// run types a block. What is built comes from the checkout and goes to the session's folder; a server takes a free port,
// and stays.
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
	s.t.Cleanup(func() { _ = cmd.Wait() }) // its context has ended by then
	for end := time.Now().Add(time.Minute); s.url == documented; time.Sleep(10 * time.Millisecond) {
		if text, err := os.ReadFile(filepath.Join(s.dir, address)); err == nil {
			s.url = strings.TrimSpace(string(text))
		} else if time.Now().After(end) {
			s.t.Fatalf("%s: no server:\n%s", page, code)
		}
	}
	s.t.Setenv("SPILLWAY_ENDPOINT", s.url)
}
