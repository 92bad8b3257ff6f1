package retention_test

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
)

// TestRaiseOnFolderOfEarlierVersion starts a server on a data folder, as from an old backup, whose payload records all have an expiry
// in the past. The earlier version has deleted the oldest two. A raise saves the other three at once and names the two.
func TestRaiseOnFolderOfEarlierVersion(t *testing.T) {
	dir := t.TempDir()
	p := &place{t: t, now: time.Now().Add(-10 * oneDay)}
	files, err := fileblob.Open(filepath.Join(dir, "objects"), p.clock, fileblob.Options{})
	p.must(err)
	records, err := boltmeta.Open(filepath.Join(dir, "meta.db"), boltmeta.Options{SweepEvery: -1})
	p.must(err)
	p.System = system.New(system.Deps{Meta: records, Blob: files, Clock: p.clock, PayloadTTL: true})
	p.request("PUT", eventsPath, sevenDays, nil)
	p.send(2)
	for shard := range record.PayloadShards {
		for payload, err := range meta.Records[*record.Payload](t.Context(), records, meta.Range{PK: record.PayloadPK(shard)}) {
			p.must(err)
			_, err = records.Apply(t.Context(), meta.Delete{Key: payload.Key(), Kind: meta.KindPayload})
			p.must(err)
		}
	}
	p.now = p.now.Add(oneDay)
	p.send(3)
	p.must(records.Close())
	p.must(files.Close())

	server, err := local.Start(t.Context(), local.Options{Dir: dir, Listen: "127.0.0.1:0"})
	p.must(err)
	defer func() { p.must(server.Close(context.Background())) }()
	c, err := client.New(server.URL(), client.Options{})
	p.must(err)
	status, err := c.UpdateTopic(t.Context(), topic, client.TopicPatch{Retention: &client.Retention{Age: new(30 * oneDay.Seconds())}})
	p.must(err)
	if status.Messages.Stored != 3 || status.Lost == nil || status.Lost.Messages != 2 || status.MovingPayloads {
		t.Errorf("%d messages are stored; lost %+v, moving %t", status.Messages.Stored, status.Lost, status.MovingPayloads)
	}
	response, err := http.Get(server.URL() + eventsPath + "/messages")
	p.must(err)
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(response.Body)
	p.must(err)
	if n := bytes.Count(body, []byte(`"message `)); n != 3 {
		t.Errorf("%d messages can be read: %s", n, body)
	}
}
