package platform_test

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/fakes3"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// TestPlatform_Slow is one test because its scenarios share the built program.
func TestPlatform_Slow(t *testing.T) {
	program := install(t)
	for _, scenario := range []struct {
		name string
		run  func(*testing.T, *fixture)
	}{
		{"freeing space", freeingSpace},
		{"demo", demo},
		{"new folder", newDataFolder},
		{"kill and restart", killAndRestart},
		{"upload", upload},
		{"exec with quotes", execWithQuotes},
		{"backup file", backupFile},
		{"continuous backup", continuousBackup},
	} {
		t.Run(scenario.name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, program)
			scenario.run(t, f)
			if left, err := os.ReadDir(f.temp); err != nil || len(left) > 0 {
				t.Errorf("temporary files are left: %v, %v", left, err)
			}
		})
	}
}

func demo(t *testing.T, f *fixture) {
	if out := f.run("demo", "--messages", "2000"); !strings.Contains(out, "OK: nothing was lost") {
		t.Errorf("the demo printed:\n%s", out)
	}
}

func newDataFolder(t *testing.T, f *fixture) {
	f.serve("data")
	f.produce("orders", 1, 20)
	if size := f.size("data"); size > 64<<20 {
		t.Errorf("a folder with one message has %d bytes", size)
	}
	if _, stderr, err := f.try("", "serve", "--listen", "127.0.0.1:0", "--data", "data"); err == nil || !strings.Contains(stderr, "another process") {
		t.Errorf("a second server on the folder: %v: %s", err, stderr)
	}
}

func killAndRestart(_ *testing.T, f *fixture) {
	f.serve("data")
	f.wantOutput(f.produce("orders", 5, 20), "consume", "orders", "billing", "--create")
	waiting := f.produceEachKind("orders")

	f.serve("data")
	waiting += f.produceEachKind("orders")
	f.wantOutput(waiting, "consume", "orders", "billing")

	f.server.Kill()
	f.run("fsck", "--data", "data", "--bodies")
}

func upload(t *testing.T, f *fixture) {
	f.serve("data")
	body := seed.Bytes(t, 10<<20) // more than a request may have
	check(t, os.WriteFile(f.path("my video.bin"), body, 0o600))
	f.run("produce", "videos", f.path("my video.bin"), "--create", "--format", "raw", "--by-reference")
	f.wantOutput(string(body)+"\n", "consume", "videos", "encoder", "--create")
	f.runWithInput(string(body), "produce", "videos", "--format", "raw", "--by-reference") // through a temporary file
	f.wantOutput(string(body)+"\n", "consume", "videos", "encoder")
}

// execWithQuotes uses the program itself as the command, because no other exists on every system.
func execWithQuotes(t *testing.T, f *fixture) {
	f.serve("data")
	sent := f.produce("orders", 1, 20)
	variable := "$SPILLWAY_TOPIC"
	if runtime.GOOS == "windows" {
		variable = "%SPILLWAY_TOPIC%"
	}
	program := `"` + strings.Join(f.program, `" "`) + `"`
	command := program + ` produce copies --create --format raw --key-value "copy of ` + variable + `"`
	f.run("consume", "orders", "copier", "--create", "--exec", command)
	f.wantOutput(sent, "read", "copies")
	if out := f.run("read", "copies", "--output", "json"); !strings.Contains(out, `"key":"copy of orders"`) {
		t.Errorf("the quoted argument was changed: %s", out)
	}
}

func freeingSpace(t *testing.T, f *fixture) {
	f.serve("data")
	records := f.produce("logs", 1000, 7000, "--batch", "1") // into meta.db
	f.produce("logs", 20, 500_000, "--batch", "1")           // into a pack
	f.produce("logs", 20, 500_000, "--batch", "5")           // into files of their own
	// These keep the pack from being removed, so it must be compacted and truncated.
	kept := f.produce("orders", 3, 20_000) + f.produce("orders", 3, 20)
	objects := f.size("data/objects")

	// A server frees space within a minute instead of an hour if its disk is full, which this reserve makes it.
	f.serve("data", "--disk-reserve", fmt.Sprintf("%.0f", f.metric("spillway_disk_size_bytes")-(1<<20)))
	f.run("topic", "purge", "logs", "--yes")
	waitForSize := func(name string, limit int64) {
		wait.NoError(t, name+" to shrink", func() error {
			if size := f.size(name); size > limit {
				return fmt.Errorf("it has %d bytes, want at most %d", size, limit)
			}
			return nil
		})
		t.Logf("%s has shrunk to %d bytes", name, f.size(name))
	}
	waitForSize("data/objects", objects/10)
	if runtime.GOOS != "windows" { // there, meta.db keeps its size (docs/reference/server.md)
		waitForSize("data/meta.db", int64(len(records)))
	}
	f.wantOutput(kept, "read", "orders")

	f.serve("data")
	kept += f.produce("orders", 3, 20_000)
	f.wantOutput(kept, "read", "orders")
}

func backupFile(_ *testing.T, f *fixture) {
	f.serve("data")
	file := f.path("my backup.tar")
	f.run("backup", file)
	sent := f.produceEachKind("orders")
	f.run("backup", file) // replaces the first one

	f.run("fsck", "--backup", file)
	f.run("restore", file, "--data", "restored")
	f.serve("restored")
	f.wantOutput(sent, "read", "orders")
}

func continuousBackup(t *testing.T, f *fixture) {
	handler, _ := fakes3.New(t)
	bucket := fakes3.Serve(t, handler)
	f.env = append(f.env, bucket.Env()...)
	url := "s3://" + bucket.Name + "/spillway"
	withBucket := func(args ...string) []string {
		return slices.Concat(args, []string{"--bucket-endpoint", bucket.Endpoint, "--region", bucket.Region})
	}
	var sent string
	ship := func(folder string) {
		f.serve(folder, withBucket("--backup-to", url)...)
		sent += f.produceEachKind("orders")
		wait.For(t, "the backup to catch up", func() bool { return f.metric("spillway_backup_lag_seconds") == 0 })
		f.server.Kill()
	}

	// The backup continues after a restart, and from a restored folder.
	ship("data")
	ship("data")
	f.run(withBucket("restore", url, "--data", "restored", "--if-needed")...)
	ship("restored")

	f.run(withBucket("fsck", "--backup", url)...)
	f.run(withBucket("restore", url, "--data", "drill", "--drill")...)
	f.serve("drill")
	f.wantOutput(sent, "read", "orders")
}
