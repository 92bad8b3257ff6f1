package local_test

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// A used folder that has lost a part is rejected, not initialized again.
func TestFolderWithLostPartIsRejected(t *testing.T) {
	for _, tc := range []struct {
		name   string
		damage func(dir string) error
		ok     bool
	}{
		{"nothing", func(string) error { return nil }, true},
		{"no metadata", func(dir string) error { return os.Remove(filepath.Join(dir, "meta.db")) }, false},
		{"empty metadata", func(dir string) error { return os.Truncate(filepath.Join(dir, "meta.db"), 0) }, false},
		{"no objects", func(dir string) error { return os.RemoveAll(filepath.Join(dir, "objects")) }, false},
		{"no key", func(dir string) error { return os.Remove(filepath.Join(dir, "url.key")) }, true},
		{"no key and no metadata", func(dir string) error {
			return os.Rename(filepath.Join(dir, "meta.db"), filepath.Join(dir, "url.key.old"))
		}, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir := t.TempDir()
			s := start(t, local.Options{Dir: dir})
			call(t, s, "PUT", "/v1/topics/t", wire.TopicConfig{}, &wire.Topic{})
			call(t, s, "POST", "/v1/topics/t/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text(strings.Repeat("x", 20_000))}}}, &wire.ProduceAnswer{})
			stop(t, s)
			if err := tc.damage(dir); err != nil {
				t.Fatal(err)
			}
			restarted, err := local.Start(t.Context(), local.Options{Dir: dir, Listen: "127.0.0.1:0"})
			if err == nil {
				stop(t, restarted)
			}
			if (err == nil) != tc.ok || !tc.ok && !queue.Is(err, queue.KindCorrupt) {
				t.Errorf("Start: got %v, want success: %t, and otherwise Corrupt", err, tc.ok)
			}
		})
	}
}

// A server whose folder has disappeared acknowledges nothing and is not ready.
func TestServerWithoutItsFolderAcknowledgesNothing(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "data")
		s := startInMemory(t, local.Options{Dir: dir})
		call(t, s, "PUT", "/v1/topics/t", wire.TopicConfig{}, &wire.Topic{})
		produce := func(size int) queue.Code {
			var created wire.ProduceAnswer
			call(t, s, "POST", "/v1/topics/t/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text(strings.Repeat("x", size))}}}, &created)
			if e := created.Results[0].Error; e != nil {
				return e.Code
			}
			return ""
		}
		if code := produce(10) + produce(20_000); code != "" {
			t.Fatal(code)
		}
		if err := os.Rename(dir, dir+".away"); err != nil {
			t.Fatal(err)
		}
		for _, size := range []int{10, 20_000} {
			status, data := raw(t, s, "POST", "/v1/topics/t/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text(strings.Repeat("x", size))}}})
			if !strings.Contains(string(data), `"unavailable"`) {
				t.Errorf("%d bytes while the folder is gone: got %d %s, want unavailable", size, status, data)
			}
		}
		if status, _ := raw(t, s, "GET", "/readyz", nil); status != http.StatusServiceUnavailable {
			t.Errorf("/readyz: got %d, want 503", status)
		}
		if err := os.Rename(dir+".away", dir); err != nil {
			t.Fatal(err)
		}
		if code := produce(10) + produce(20_000); code != "" {
			t.Errorf("after the folder is back: got %s, want success", code)
		}
	})
}
