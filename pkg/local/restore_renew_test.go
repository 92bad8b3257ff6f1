package local_test

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/copyhold"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

const topicARN = "arn:aws:sns:us-east-1:000000000000:events"

// awsResponse has the fields of the responses of SQS and SNS that these tests need.
type awsResponse struct {
	Sequence  string `xml:"SendMessageResult>SequenceNumber"`
	Published string `xml:"PublishResult>MessageId"`
	Messages  []struct {
		ID            string `xml:"MessageId"`
		Body          string
		ReceiptHandle string
	} `xml:"ReceiveMessageResult>Message"`
}

// callAWS makes a request in the Query protocol. params are pairs of a name and a value. queueName may be empty.
func callAWS(t *testing.T, s *server, action, queueName string, params ...string) (out awsResponse) {
	t.Helper()
	query := url.Values{"Action": {action}}
	for pair := range slices.Chunk(params, 2) {
		query.Set(pair[0], pair[1])
	}
	if queueName != "" {
		query.Set("QueueUrl", s.URL()+"/000000000000/"+queueName)
	}
	status, data := raw(t, s, http.MethodGet, "/?"+query.Encode(), nil)
	if status != http.StatusOK {
		t.Fatalf("%s: got %d %s", action, status, data)
	}
	succeeds(t, xml.Unmarshal(data, &out))
	return out
}

// skippingWorker handles each MessageId once, as AWS advises for at-least-once delivery.
type skippingWorker map[string]bool

// drain returns the bodies that the worker has handled, in order.
func (seen skippingWorker) drain(t *testing.T, s *server, queueName string) (handled []string) {
	t.Helper()
	for {
		messages := callAWS(t, s, "ReceiveMessage", queueName, "WaitTimeSeconds", "5").Messages
		if len(messages) == 0 {
			return handled
		}
		if m := messages[0]; !seen[m.ID] {
			seen[m.ID], handled = true, append(handled, m.Body)
		}
		callAWS(t, s, "DeleteMessage", queueName, "ReceiptHandle", messages[0].ReceiptHandle)
	}
}

// The same state is restored twice, so the second restore also loses the segments of the first.
func TestWorkerThatSkipsKnownMessageIDsLosesNothing(t *testing.T) {
	for _, kind := range []string{"file", "bucket", "drill"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				bucket := newFakeBucket()
				s := startInMemory(t, bucket.options(t.TempDir()))
				queues := []string{"plain", "ordered.fifo", "subscriber", "dead"}
				callAWS(t, s, "CreateQueue", "", "QueueName", "ordered.fifo", "Attribute.1.Name", "FifoQueue", "Attribute.1.Value", "true")
				for _, name := range []string{"plain", "subscriber", "dead"} {
					callAWS(t, s, "CreateQueue", "", "QueueName", name)
				}
				callAWS(t, s, "CreateTopic", "", "Name", "events")
				callAWS(t, s, "Subscribe", "", "TopicArn", topicARN, "Protocol", "sqs", "Endpoint", "arn:aws:sqs:us-east-1:000000000000:subscriber",
					"Attributes.entry.1.key", "RawMessageDelivery", "Attributes.entry.1.value", "true")
				call(t, s, "PUT", "/v1/topics/source", wire.TopicConfig{}, &wire.Topic{})
				call(t, s, "PUT", "/v1/topics/source/subscriptions/failing",
					map[string]any{"max_deliveries": 1, "dead_letter_topic": "dead", "visibility_timeout": 1}, new(any))

				published := make(map[string]bool)
				sendFIFO := func(body string) string {
					return callAWS(t, s, "SendMessage", "ordered.fifo", "MessageBody", body, "MessageGroupId", "g", "MessageDeduplicationId", body).Sequence
				}
				send := func(body string) (sequence string) {
					callAWS(t, s, "SendMessage", "plain", "MessageBody", body)
					id := callAWS(t, s, "Publish", "", "TopicArn", topicARN, "Message", body).Published
					if published[id] {
						t.Errorf("Publish has returned the MessageId %s twice", id)
					}
					published[id] = true
					produceText(t, s, "source", body)
					for range 2 { // the second claim moves the expired message
						call(t, s, "POST", "/v1/topics/source/subscriptions/failing/claims", map[string]any{}, new(any))
						time.Sleep(2 * time.Second)
					}
					return sendFIFO(body)
				}
				worker := make(skippingWorker)
				wantHandled := func(want ...string) {
					t.Helper()
					for _, name := range queues {
						if got := worker.drain(t, s, name); !slices.Equal(got, want) {
							t.Errorf("the worker of %s has handled %q, want %q", name, got, want)
						}
					}
				}

				keptSequence := send("kept")
				time.Sleep(2 * time.Second)
				var file bytes.Buffer
				succeeds(t, s.Backup(t.Context(), &file))
				at := local.RestoreSelection{Time: queue.MillisOf(time.Now())}
				time.Sleep(time.Second)
				send("lost")
				wantHandled("kept", "lost")
				for _, body := range []string{"first", "second"} {
					stop(t, s)
					dir := t.TempDir()
					var report local.RenewReport
					restorer := local.Restorer{OnRenewed: func(r local.RenewReport) { report = r }}
					var err error
					if kind == "file" {
						_, err = restorer.Restore(t.Context(), bytes.NewReader(file.Bytes()), dir)
					} else {
						_, err = restorer.RestoreFromBucket(t.Context(), bucket, local.RestoreOptions{Selection: at, Drill: kind == "drill"}, dir)
					}
					succeeds(t, err)
					if report.Topics != 6 || report.Damaged != nil {
						t.Errorf("got %+v, want 6 topics", report)
					}
					s = startInMemory(t, local.Options{Dir: dir})
					if got := sendFIFO("kept"); got != keptSequence {
						t.Errorf("a duplicate got the SequenceNumber %s, want %s", got, keptSequence)
					}
					if got := send(body); got <= keptSequence {
						t.Errorf("the SequenceNumber %s follows %s", got, keptSequence)
					}
					if kind == "drill" {
						if got := worker.drain(t, s, "subscriber"); len(got) > 0 {
							t.Errorf("the drill has delivered %q to an SNS subscriber", got)
						}
						_, err := copyhold.ResumeFolder(dir)
						succeeds(t, err)
						time.Sleep(copyhold.RecheckInterval + time.Minute)
					}
					wantHandled(body) // "kept" is delivered again, with the ID that the worker knows
				}
			})
		})
	}
}

func TestRestoreReusesNoID(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startInMemory(t, local.Options{})
		callAWS(t, s, "CreateQueue", "", "QueueName", "queue")
		call(t, s, "PUT", "/v1/topics/native", wire.TopicConfig{}, &wire.Topic{})
		var file bytes.Buffer
		succeeds(t, s.Backup(t.Context(), &file))
		nextID := func(s *server, topic string) string {
			var answer struct{ Results []struct{ ID string } }
			call(t, s, "POST", "/v1/topics/"+topic+"/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text("x")}}}, &answer)
			return answer.Results[0].ID
		}
		lost := map[string]string{"queue": nextID(s, "queue"), "native": nextID(s, "native")}
		var byDefault local.Renewal
		for renewal, reuses := range map[local.Renewal]bool{byDefault: false, local.RenewNone: true} {
			dir := t.TempDir()
			_, err := local.Restorer{Renew: renewal}.Restore(t.Context(), bytes.NewReader(file.Bytes()), dir)
			succeeds(t, err)
			restored := startInMemory(t, local.Options{Dir: dir})
			for _, topic := range slices.Sorted(maps.Keys(lost)) {
				if id := nextID(restored, topic); (id == lost[topic]) != reuses {
					t.Errorf("renewal %d: %s gives the ID %s, and has lost %s", renewal, topic, id, lost[topic])
				}
			}
		}
	})
}

// The log would otherwise have the heads of the new segments, but not the segments.
func TestRenewalReachesTheBackupWithoutASnapshot(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b, dir := newFakeBucket(), t.TempDir()
		s := startInMemory(t, b.options(t.TempDir()))
		produceText(t, s, "t", "before the restore")
		stop(t, s)
		_, err := local.Restorer{}.RestoreFromBucket(t.Context(), b, local.RestoreOptions{}, dir)
		succeeds(t, err)
		b.takeRequests()
		s = startInMemory(t, b.options(dir))
		produceText(t, s, "t", "in the new segment")
		stop(t, s)
		for _, request := range b.takeWrites() {
			if strings.Contains(request, "/snapshot/") {
				t.Errorf("got the request %s", request)
			}
		}
		wantRestorable(t, b, t.TempDir(), 2)
	})
}

func TestRestoreRefusesANewerFormatAndStampsNoOlderOne(t *testing.T) {
	for number, accepted := range map[record.FormatNumber]bool{1: true, storeformat.Reads + 1: false} {
		faketime.Test(t, func(t *testing.T) {
			s, dir := startInMemory(t, local.Options{}), t.TempDir()
			callAWS(t, s, "CreateQueue", "", "QueueName", "queue")
			records, _ := s.Stores()
			_, err := records.Apply(t.Context(), meta.Put{Record: &record.Format{Number: number}, Version: 1})
			succeeds(t, err)
			var file bytes.Buffer
			succeeds(t, s.Backup(t.Context(), &file))
			_, err = new(local.Restorer).Restore(t.Context(), &file, dir)
			if !accepted {
				wantParts(t, fmt.Sprint(err), "upgrade Spillway")
				return
			}
			succeeds(t, err)
			restored, err := boltmeta.Open(filepath.Join(dir, "meta.db"), boltmeta.Options{ReadOnly: true})
			succeeds(t, err)
			got, err := storeformat.Read(t.Context(), restored)
			if err := errors.Join(err, restored.Close()); err != nil || got != number {
				t.Errorf("got format %d and %v, want %d", got, err, number)
			}
		})
	}
}
