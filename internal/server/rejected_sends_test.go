package server

import (
	"net/http/httptest"
	"strings"
	"testing"
)

func TestRejectedSendsAreCountedByCode(t *testing.T) {
	withServer(t, false, func(t *testing.T, w *fixture) {
		post := func(path, target, body string) {
			req := httptest.NewRequestWithContext(t.Context(), "POST", "http://127.0.0.1"+path, strings.NewReader(body))
			req.Header.Set("Content-Type", "application/json")
			if target != "" {
				req.Header.Set("Content-Type", "application/x-amz-json-1.0")
				req.Header.Set("X-Amz-Target", "AmazonSQS."+target)
			}
			w.http.Handler.ServeHTTP(httptest.NewRecorder(), req)
		}
		w.do("PUT", "/v1/topics/t", `{"max_message_bytes":1024}`)
		w.sendBodies("t", 1, 2000, 2000, 1, 2000)
		post("/v1/topics/missing/messages", "", `{"messages":[{"body":"x"}]}`)
		post("/v1/topics/missing/subscriptions/s/claims", "", `{}`)
		post("/", "CreateQueue", `{"QueueName":"q"}`)
		const queueURL = `"QueueUrl":"http://127.0.0.1/000000000000/q"`
		post("/", "SendMessageBatch", `{`+queueURL+`,"Entries":[{"Id":"a","MessageBody":"x"},{"Id":"b","MessageBody":"\u0000"}]}`)
		post("/", "DeleteMessageBatch", `{`+queueURL+`,"Entries":[{"Id":"a","ReceiptHandle":"x"}]}`)
		text, _ := w.scrape(
			`rejected_sends_total{code="too_large"} 3`,
			`rejected_sends_total{code="topic_not_found"} 1`,
			`rejected_sends_total{code="InvalidMessageContents"} 1`,
		)
		if n := strings.Count(text, "\nspillway_rejected_sends_total{"); n != 3 {
			t.Errorf("got %d codes, want 3, because only sends count", n)
		}
	})
}
