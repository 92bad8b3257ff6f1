package sqsapi_test

import (
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"testing"
)

// receiveHandleWithSymbols receives messages until a handle has both characters in which the base64 alphabets differ.
// It deletes the other messages.
func (f *fixture) receiveHandleWithSymbols(q *string) string {
	standard := regexp.MustCompile(`^[A-Za-z0-9+/]+\.[a-z0-9]+\.[0-9]+\.[0-9]+$`)
	for range 2000 {
		f.wantEqual(f.errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": "a"}), "")
		m := f.receive(q, 1)[0]
		handle := *m.ReceiptHandle
		if !standard.MatchString(handle) {
			f.Fatalf("the handle %s is not in standard base64", handle)
		}
		if strings.Contains(handle, "+") && strings.Contains(handle, "/") {
			return handle
		}
		f.wantEqual(f.delete(q, m), "")
	}
	f.Fatal("no handle has both + and /")
	return ""
}

func TestEverySpellingOfAHandleDeletes(t *testing.T) {
	query := func(f *fixture, handle string) {
		f.serve(formRequest("/123456789012/q", "Action=DeleteMessage&ReceiptHandle="+handle))
	}
	for name, remove := range map[string]func(f *fixture, q *string, handle string){
		"JSON": func(f *fixture, q *string, handle string) {
			f.errorCode("DeleteMessage", fields{"QueueUrl": q, "ReceiptHandle": handle})
		},
		"escaped in a form":   func(f *fixture, _ *string, handle string) { query(f, url.QueryEscape(handle)) },
		"unescaped in a form": func(f *fixture, _ *string, handle string) { query(f, handle) },
		"URL-safe": func(f *fixture, _ *string, handle string) {
			query(f, strings.NewReplacer("+", "-", "/", "_").Replace(handle))
		},
		"native API": func(f *fixture, _ *string, handle string) {
			f.native("POST", "q/subscriptions/sqs/ack", fmt.Sprintf(`{"receipts":[%q]}`, handle))
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				q := f.create("q")
				remove(f, q, f.receiveHandleWithSymbols(q))
				f.wantEqual(f.counts(q), "0 0 0")
			})
		})
	}
}
