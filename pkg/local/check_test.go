package local_test

import (
	"bytes"
	"crypto/sha256"
	"io/fs"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// findings is a fsck.Sink.
type findings []*fsck.Finding

func (f *findings) Found(one *fsck.Finding) error { *f = append(*f, one); return nil }
func (f *findings) Progress(*fsck.Summary) error  { return nil }

// checkOnline asks a running server to check its folder.
func checkOnline(t *testing.T, s *server, query url.Values) (findings, *fsck.Summary, error) {
	t.Helper()
	resp, err := http.Post(s.URL()+"/fsck?"+query.Encode(), "", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	var found findings
	sum, err := fsck.Receive(resp.Body, &found)
	return found, sum, err
}

// folderHash returns a hash of all files in a folder.
func folderHash(t *testing.T, dir string) [sha256.Size]byte {
	t.Helper()
	var all bytes.Buffer
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		all.WriteString(path)
		all.Write(data)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return sha256.Sum256(all.Bytes())
}

// A running server checks its own folder. A stopped server's folder can be checked without changing a byte.
func TestCheckWorksOnlineAndOffline(t *testing.T) {
	dir := t.TempDir()
	s := start(t, local.Options{Dir: dir})
	call(t, s, "PUT", "/v1/topics/t", wire.TopicConfig{}, &wire.Topic{})
	for range 3 {
		body := wire.Text(string(bytes.Repeat([]byte("x"), 20_000)))
		call(t, s, "POST", "/v1/topics/t/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Body: body}}}, &wire.ProduceAnswer{})
	}
	if found, sum, err := checkOnline(t, s, url.Values{"folder": {dir}, "bodies": {"true"}}); err != nil || len(found) > 0 || sum.Messages != 3 {
		t.Errorf("a running server: got %v, %+v, %v, want 3 messages and no findings", found, sum, err)
	}
	if _, _, err := checkOnline(t, s, url.Values{"folder": {t.TempDir()}, "repair": {"true"}}); !queue.Is(err, queue.KindConflict) {
		t.Errorf("another server's folder: got %v, want Conflict", err)
	}
	var found findings
	if _, err := local.Check(t.Context(), dir, fsck.Options{}, &found); !queue.Is(err, queue.KindUnavailable) {
		t.Errorf("a folder in use: got %v, want Unavailable", err)
	}
	stop(t, s)

	packs, err := filepath.Glob(filepath.Join(dir, "objects", "packs", "*"))
	if err != nil || len(packs) != 1 {
		t.Fatalf("got %v, %v, want one pack", packs, err)
	}
	pack, err := os.ReadFile(packs[0])
	if err != nil {
		t.Fatal(err)
	}
	pack[len(pack)/2] ^= 1
	if err := os.WriteFile(packs[0], pack, 0o600); err != nil {
		t.Fatal(err)
	}
	before := folderHash(t, dir)
	sum, err := local.Check(t.Context(), dir, fsck.Options{Data: true}, &found)
	if err != nil || len(found) != 1 || found[0].Kind != fsck.Corrupt || found[0].Messages != 1 || found[0].File != packs[0] || found[0].Topic != "t" || sum.Harm != 1 {
		t.Errorf("a flipped bit: got %+v, %+v, %v, want one corrupt message of t in that pack", found, sum, err)
	}
	if folderHash(t, dir) != before {
		t.Error("checking has changed the folder")
	}
	if err := os.Remove(filepath.Join(dir, "meta.db")); err != nil {
		t.Fatal(err)
	}
	if _, err := local.Check(t.Context(), dir, fsck.Options{}, &found); !queue.Is(err, queue.KindCorrupt) {
		t.Errorf("a folder without meta.db: got %v, want Corrupt", err)
	}
	if _, err := local.Check(t.Context(), filepath.Join(dir, "none"), fsck.Options{}, &found); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("no folder: got %v, want NotFound", err)
	}
}

func TestDiscardedCommitIsReported(t *testing.T) {
	dir := t.TempDir()
	stop(t, start(t, local.Options{Dir: dir}))
	path := filepath.Join(dir, "meta.db")
	data, err := os.ReadFile(path)
	succeeds(t, err)
	data[4096+32] ^= 1 // in the second header page
	succeeds(t, os.WriteFile(path, data, 0o600))

	var found findings
	sum, err := local.Check(t.Context(), dir, fsck.Options{}, &found)
	succeeds(t, err)
	if sum.Harm != 1 || len(found) != 1 || found[0].File != path {
		t.Errorf("got %+v with %d findings, want one about %s", sum, len(found), path)
	}
	var log bytes.Buffer
	stop(t, start(t, local.Options{Dir: dir, Logger: slog.New(slog.NewTextHandler(&log, nil))}))
	if !bytes.Contains(log.Bytes(), []byte(`level=WARN msg="the last commits were discarded`)) {
		t.Errorf("the log has no warning:\n%s", &log)
	}
}
