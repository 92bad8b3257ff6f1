//go:build localstack

package fleet

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/wait"
)

// patience is the timeout for steps that should take about a second. It allows for a busy machine.
const patience = 30 * time.Second

// process is one `spillway serve --aws`.
type process struct {
	name, url string
	cmd       *exec.Cmd
	log       string
	ended     chan struct{}
	// green is the result of the last readiness check. killed is set before the process is killed. served counts
	// responses.
	green, killed atomic.Bool
	served        atomic.Int64
}

// launcher holds what is needed to start a process.
type launcher struct {
	dir, binary   string
	table, bucket string
	environment   []string
	count         int
}

func newLauncher(t *testing.T) *launcher {
	t.Helper()
	w := &launcher{dir: t.TempDir()}
	w.binary = filepath.Join(w.dir, "spillway")
	if out, err := exec.Command("go", "build", "-o", w.binary, "github.com/spillway-mq/spillway/cmd/spillway").CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	w.table, w.bucket = newStores(t)
	w.environment = asDocumented(t, w.table, w.bucket)
	return w
}

// start runs one more process and waits until it listens.
func (w *launcher) start(t *testing.T) *process {
	t.Helper()
	return w.startAs(t, w.environment)
}

// startAs is like start, but with the given environment and additional flags.
func (w *launcher) startAs(t *testing.T, environment []string, flags ...string) *process {
	t.Helper()
	w.count++
	p := &process{name: fmt.Sprintf("process %d", w.count), ended: make(chan struct{})}
	address := filepath.Join(w.dir, fmt.Sprintf("url.%d", w.count))
	p.log = filepath.Join(w.dir, fmt.Sprintf("log.%d", w.count))
	log, err := os.Create(p.log)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = log.Close() }()
	p.cmd = exec.Command(w.binary, "serve", "--aws", "--table", w.table, "--bucket", w.bucket,
		"--listen", "127.0.0.1:0", "--address-file", address, "--drain-delay", drainDelay.String())
	p.cmd.Args = append(p.cmd.Args, flags...)
	p.cmd.Env, p.cmd.Stdout, p.cmd.Stderr = environment, log, log
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(p.ended)
		_ = p.cmd.Wait()
	}()
	t.Cleanup(func() {
		p.killed.Store(true)
		_ = p.cmd.Process.Kill()
		<-p.ended
		if text, err := os.ReadFile(p.log); t.Failed() && err == nil {
			t.Logf("the log of %s ends:\n%s", p.name, text[max(0, len(text)-3000):])
		}
	})
	wait.For(t, p.name+" to listen", func() bool {
		select {
		case <-p.ended:
			t.Fatalf("%s has ended", p.name)
		default:
		}
		text, err := os.ReadFile(address)
		p.url = strings.TrimSpace(string(text))
		return err == nil
	})
	return p
}

// ready reports whether /readyz returns 200.
func (p *process) ready(ctx context.Context, c *http.Client) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, p.url+"/readyz", nil)
	if err != nil {
		return false
	}
	resp, err := c.Do(req)
	if err != nil {
		return false
	}
	_ = resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

// kill ends the process as a power cut would.
func (p *process) kill() {
	p.killed.Store(true)
	_ = p.cmd.Process.Kill()
	<-p.ended
}

// stop shuts the process down gracefully. It must report not ready while it still responds, and then exit with code 0.
func (p *process) stop(t *testing.T) {
	t.Helper()
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	select {
	case <-p.ended:
	case <-time.After(patience + drainDelay):
		t.Errorf("%s does not stop", p.name)
		return
	}
	if code := p.cmd.ProcessState.ExitCode(); code != 0 {
		t.Errorf("%s ended with exit code %d", p.name, code)
	}
	if took := time.Since(began); took < drainDelay {
		t.Errorf("%s ended after %v, within its drain delay", p.name, took)
	}
}
