package rest_test

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// wantDownload navigates to the URL of a message as a browser does, and returns it.
func (a *api) wantDownload(t *testing.T, path string, want []byte) string {
	t.Helper()
	m := get[wire.Message](t, a, path+"?download=true")
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, httptest.NewRequest("GET", m.Reference.URL, nil))
	if !bytes.Equal(w.Body.Bytes(), want) || w.Header().Get("Content-Disposition") != "attachment" || *m.Size != int64(len(want)) || m.Body != nil {
		t.Errorf("%s: got %d bytes with status %d and %v, want the attachment of %d", path, w.Body.Len(), w.Code, w.Header(), len(want))
	}
	return m.Reference.URL
}

func TestAnyBodyCanBeDownloadedAlone(t *testing.T) {
	a := newObjectAPI(t)
	a.ok(t, nil, "PUT", "/v1/topics/failed", `{}`)
	a.ok(t, nil, "PATCH", orders+"/subscriptions/billing", `{"dead_letter_topic":"failed","max_deliveries":3}`)
	noise := make([]byte, batch.MaxBlockBytes+1)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	text := bytes.Repeat([]byte("<p>compressible</p>"), 20_000)
	path := func(r wire.ProduceResult) string {
		if r.DelayedID != "" {
			return orders + "/delayed/" + r.DelayedID
		}
		return orders + "/messages/" + r.ID
	}

	for _, delay := range []int{0, 600} {
		for _, body := range [][]byte{{}, noise[:9], text[:5000], noise[:300_000], text} {
			message := fmt.Sprintf(`{"key":"k","delay":%d,"body_base64":%%q}`, delay)
			sent := a.produce(t, fmt.Sprintf(message+","+message+","+message, "YQ==", base64.StdEncoding.EncodeToString(body), "Yg=="))
			a.wantDownload(t, path(sent[1]), body)
			a.wantDownload(t, path(sent[2]), []byte("b"))
		}
		object := a.upload(t, noise)
		if url := a.wantDownload(t, path(a.submitBody(t, object, fmt.Sprintf(`,"delay":%d`, delay))), noise); !strings.Contains(url, object) {
			t.Errorf("got %s, want the upload itself and no copy", url)
		}
	}

	file := a.upload(t, encoded(t, batch.CodecZstd, batch.Record{Body: text}, batch.Record{Body: noise}))
	a.ok(t, nil, "POST", orders+"/references", fmt.Sprintf(`{"references":[{"object":%q,"format":"batch"}]}`, file))
	last := queue.Offset(a.Status("orders").Messages - 1)
	a.wantDownload(t, orders+"/messages/"+a.messageID(last-1), text)
	a.wantDownload(t, orders+"/messages/"+a.messageID(last), noise)

	a.ok(t, nil, "POST", orders+"/subscriptions/billing/pending", fmt.Sprintf(`{"action":"dead_letter","ids":[%q]}`, a.messageID(10)))
	a.wantDownload(t, "/v1/topics/failed/messages/"+get[wire.MessageList](t, a, "/v1/topics/failed/messages").Messages[0].ID, noise[:300_000])
	wantEqual(t, "with body_bytes", a.do(t, "GET", orders+"/messages/"+a.messageID(0)+"?download=true&body_bytes=1", "").StatusCode, http.StatusBadRequest)
	wantEqual(t, "findings of fsck", len(a.Fsck()), 0)
}

func TestMissingBodyGetsNoURL(t *testing.T) {
	a := newObjectAPI(t)
	object := a.upload(t, make([]byte, blob.PartBytes))
	id := a.submitBody(t, object, "").ID
	a.Must(a.Objects.Delete(t.Context(), object))
	wantEqual(t, "code", a.do(t, "GET", orders+"/messages/"+id+"?download=true", "").apiError().Code, queue.CodeCorrupt)
}
