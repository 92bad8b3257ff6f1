//go:build postgres

package failover

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/features"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// previousVersion is the commit that must be able to share a database with the current code (docs/guides/upgrading-unreleased.md).
const previousVersion = "c9841c8dfcbc48545dbc7421889ef9c07462862b"

// level6Version supports format levels up to 6, so its databases can be raised, and a raise must lock it out.
const level6Version = "7b4953eb62f5f667a1f3d3099c4be65679e5e5c4"

// upgrade replaces the processes of a kill loop one at a time, while its load runs.
type upgrade struct {
	*killLoop
	previous, current string
	// installed is a link to the program that a process runs when it starts.
	installed string
}

// TestRollingUpgrade_Smoke upgrades three processes from previousVersion, with the load and the checks of the kill loop.
// While the versions are mixed, each finishes work that the other has begun.
func TestRollingUpgrade_Smoke(t *testing.T) {
	targets.ParallelUnlessExact(t)
	u := startUpgrade(t, previousVersion)
	u.replaceAll(u.current)
	u.finishUpgrade()
}

// TestRollingUpgradeAndRollback also kills processes of both versions, and returns to previousVersion. That version must
// be able to restore a backup from the current one.
func TestRollingUpgradeAndRollback(t *testing.T) {
	u := startUpgrade(t, previousVersion)
	u.replaceAll(u.current, u.killAndRestart)
	finish := features.Begin(t, u.processes[0], "upgraded")
	file, folder := filepath.Join(t.TempDir(), "backup.tar"), t.TempDir()
	u.run(u.current, "backup", file, "--endpoint", u.processes[0].URL())
	u.run(u.previous, "restore", file, "--data", folder)
	u.run(u.previous, "fsck", "--data", folder, "--bodies")
	u.replaceAll(u.previous)
	finish(u.processes[0])
	u.finishUpgrade()
}

// TestRollingUpgradeAndRaise raises the format level under load, between the beginning and the end of each feature's work.
// It then replaces the processes again, so that each hands its segments over.
func TestRollingUpgradeAndRaise(t *testing.T) {
	u := startUpgrade(t, level6Version)
	u.replaceAll(u.current, func(_, _ *process.Server) {
		wait.For(t, "a group that is forwarded while the versions are mixed", func() bool {
			u.awaitLoad()
			return u.anyMetric(`spillway_peer_calls_total{failed="false",method="append"}`)
		})
	})
	finish := features.Begin(t, u.processes[0], "raised")
	u.run(u.current, "format-level", "--postgres", u.url, "--raise", "10", "--yes")
	u.awaitLoad()
	finish(u.processes[1])
	for _, s := range u.processes {
		u.replace(s)
	}
	u.finish(u.repeatCommand())
}

// anyMetric reports whether the metrics of any process contain text.
func (u *upgrade) anyMetric(text string) bool {
	for _, s := range u.processes {
		response, err := (&http.Client{Transport: s.Pool}).Get(s.URL() + "/metrics")
		if err != nil {
			u.t.Fatal(err)
		}
		metrics, err := io.ReadAll(response.Body)
		if err := errors.Join(err, response.Body.Close()); err != nil {
			u.t.Fatal(err)
		}
		if strings.Contains(string(metrics), text) {
			return true
		}
	}
	return false
}

func startUpgrade(t *testing.T, commit string) *upgrade {
	u := &upgrade{previous: process.BuildCommit(t, commit), current: process.Build(t), installed: filepath.Join(t.TempDir(), "spillway")}
	if err := os.Symlink(u.previous, u.installed); err != nil {
		t.Fatal(err)
	}
	u.killLoop = startKillLoop(t, u.installed, newPeerNetwork())
	u.awaitLoad()
	return u
}

func (u *upgrade) install(binary string) {
	if err := os.Remove(u.installed); err != nil && !errors.Is(err, fs.ErrNotExist) {
		u.t.Fatal(err)
	}
	if err := os.Symlink(binary, u.installed); err != nil {
		u.t.Fatal(err)
	}
}

// replaceAll replaces every process with binary. The faults are injected while only the first one has been replaced.
func (u *upgrade) replaceAll(binary string, faults ...func(replaced, remaining *process.Server)) {
	label := "to-current"
	if binary == u.previous {
		label = "to-previous"
	}
	u.install(binary)
	replaced, remaining := u.processes[0], u.processes[1]
	u.replace(replaced)
	features.Begin(u.t, remaining, label+".forward")(replaced)
	features.Begin(u.t, replaced, label+".backward")(remaining)
	u.clients.Split(u.t.Context(), u.t)
	for _, fault := range faults {
		fault(replaced, remaining)
	}
	for _, s := range u.processes[1:] {
		u.replace(s)
	}
}

// replace restarts a process as a rolling update does: the load balancer sends it no new requests meanwhile.
func (u *upgrade) replace(s *process.Server) {
	u.excluded.Store(s)
	if err := s.Stop(wait.Limit); err != nil {
		u.t.Fatal(err)
	}
	s.Start()
	u.excluded.Store(nil)
	u.awaitService(u.clients)
	u.awaitLoad()
}

// killAndRestart kills a process of each version, so that the other version must deal with what it leaves behind.
func (u *upgrade) killAndRestart(current, previous *process.Server) {
	restart := func(s *process.Server, binary string) {
		u.install(binary)
		u.inject(func() {
			s.Kill()
			s.Start()
		})
	}
	restart(previous, u.previous)
	restart(current, u.current)
}

// finishUpgrade checks the history. The fsck of each version then decodes every record that the other one has written.
func (u *upgrade) finishUpgrade() {
	u.install(u.current)
	u.finish(u.repeatCommand())
	u.run(u.previous, "fsck", "--postgres", u.url, "--bodies")
}

func (u *upgrade) repeatCommand() string {
	return fmt.Sprintf("repeat: SPILLWAY_SEED=%d go test -tags postgres -run %s ./tests/crash/failover", u.seed, u.t.Name())
}

func (u *upgrade) run(binary string, args ...string) {
	u.t.Helper()
	if out, err := exec.CommandContext(u.t.Context(), binary, args...).CombinedOutput(); err != nil {
		u.t.Errorf("spillway %s: %v\n%s", args[0], err, out)
	}
}
