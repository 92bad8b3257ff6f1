//go:build postgres

package docs_test

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// TestPostgresCommands runs the examples that need PostgreSQL. The guide to backups continues the one to high availability.
func TestPostgresCommands(t *testing.T) {
	const first, continuation = "../docs/guides/high-availability.md", "../docs/guides/backup-and-recovery.md"
	program, bin := process.Build(t), servers.Bin(t, "postgresql")
	for page, text := range pages(t) {
		if page == continuation || !slices.ContainsFunc(parseBlocks(text), func(b block) bool { return b.needs() == "postgres" }) {
			continue
		}
		t.Run(filepath.Base(page), func(t *testing.T) {
			term := newTerminal(t, program)
			term.unprivileged, term.path = true, []string{bin}
			t.Cleanup(func() { // pg_ctl starts servers outside the shell's process group
				running, _ := filepath.Glob(filepath.Join(term.dir, "*", "postmaster.pid"))
				for _, pid := range running {
					_ = servers.Unprivileged(term.dir, filepath.Join(bin, "pg_ctl"), "stop", "-D", filepath.Dir(pid), "-m", "immediate").Run()
				}
			})
			term.runPage(page, "postgres")
			if page == first {
				term.runPage(continuation, "postgres")
			}
		})
	}
}
