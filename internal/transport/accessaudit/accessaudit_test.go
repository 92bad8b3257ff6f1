package accessaudit_test

import (
	"bytes"
	"context"
	"log/slog"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/auditlog"
	"github.com/spillway-mq/spillway/internal/transport/accessaudit"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The scripts of spillway serve cover the fields of each line.
func TestChangesOfRotatingKeysAreLogged(t *testing.T) {
	key := func(secret, rights string) string {
		return "[shop]\naws_access_key_id = SHOP\naws_secret_access_key = " + secret + "\nrights = " + rights + "\n"
	}
	var log bytes.Buffer
	var stored string
	logger := auditlog.NewLogger(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelError}))
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	keys := &sqsauth.Rotating{
		Clock: func() time.Time { return now }, Logger: slog.New(slog.DiscardHandler), OnLoad: accessaudit.KeyLogger(logger),
		Load: func(context.Context) (string, error) {
			if kind, fails := map[string]queue.Kind{"unavailable": queue.KindUnavailable, "deleted": queue.KindDenied}[stored]; fails {
				return "", &queue.Error{Kind: kind}
			}
			return stored, nil
		},
	}
	r := httptest.NewRequestWithContext(t.Context(), "POST", "/", nil)
	r.Header.Set("X-Amz-Date", "20260101T000000Z")
	r.Header.Set("Authorization", "AWS4-HMAC-SHA256 Credential=SHOP/20260101/us-east-1/sqs/aws4_request, SignedHeaders=host;x-amz-date, Signature="+
		strings.Repeat("0", 64))
	for _, step := range [][2]string{
		{"unavailable", ""},
		{key("hush-1", "produce"), `"access: loaded" key=shop new.rights=produce`},
		{key("hush-1", "produce"), ""},
		{"unavailable", ""},
		{key("hush-2", "admin"), `"access: changed" key=shop replaced=true old.rights=produce new.rights=admin`},
		{"deleted", `"access: removed" key=shop old.rights=admin`},
		{key("hush-2", "admin"), `"access: added" key=shop new.rights=admin`},
		{"invalid", `"access: removed" key=shop old.rights=admin`},
	} {
		log.Reset()
		now, stored = now.Add(time.Minute), step[0]
		if _, err := keys.Authenticate(r, nil); err == nil {
			t.Fatal("a wrong signature was accepted")
		}
		if got := strings.TrimSpace(regexp.MustCompile(`time=\S+ level=INFO msg=`).ReplaceAllString(log.String(), "")); got != step[1] {
			t.Errorf("after %q: got the log %q, want %q", step[0], got, step[1])
		}
	}
}
