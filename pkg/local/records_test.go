package local_test

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestSharedRecordsNeedTheFoldersSecret(t *testing.T) {
	dir := t.TempDir()
	s := start(t, local.Options{Dir: dir, ShareRecords: true})
	if status := call(t, s, http.MethodPut, "/v1/topics/orders", struct{}{}, nil); status != http.StatusCreated {
		t.Fatal(status)
	}
	var items []meta.Item
	read := func(records overlaymeta.Base) (err error) {
		items, err = records.GetAll(t.Context(), []meta.Key{record.NameKey("absent"), record.NameKey("orders")})
		return err
	}
	if err := local.ReadRecords(t.Context(), dir, read); err != nil || items[0].Record != nil || items[1].Record == nil || items[1].Version == 0 {
		t.Fatalf("got %+v, %v, want only the second record, with its version", items, err)
	}

	file := filepath.Join(dir, "server.json")
	if info, err := os.Stat(file); err != nil || info.Mode().Perm()&0o077 != 0 {
		t.Fatalf("others can read the secret: %v, %v", info, err)
	}
	for _, secret := range []string{"", strings.Repeat("A", 26)} {
		if err := os.WriteFile(file, []byte(`{"url": "`+s.URL()+`", "secret": "`+secret+`"}`), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := local.ReadRecords(t.Context(), dir, read); !queue.Is(err, queue.KindUnavailable) {
			t.Errorf("with the secret %q: %v, want Unavailable", secret, err)
		}
	}
}
