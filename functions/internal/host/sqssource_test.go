package host_test

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/functions/internal/cloudtest"
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/sqssource"
)

// sourceMessages returns SQS messages whose bodies are their IDs. The first letter of an ID is the group, or "-" for none.
func sourceMessages(ids ...string) (messages []events.SQSMessage) {
	for _, id := range ids {
		messages = append(messages, events.SQSMessage{
			EventSourceARN: "arn:aws:sqs:us-east-1:111122223333:q.fifo",
			MessageId:      id, Body: id, Attributes: map[string]string{"MessageGroupId": strings.Trim(id[:1], "-")},
		})
	}
	return messages
}

// deliverToSource invokes a new source function of the topic "in", and returns the sorted IDs of the failed messages.
func (r *fixture) deliverToSource(messages []events.SQSMessage) (failed []string) {
	r.t.Helper()
	h := r.another(cloudtest.Table, cloudtest.Bucket, func(c *host.Config) { c.Metrics.Problems = true })
	ctx, cancel := context.WithTimeout(r.t.Context(), 25*time.Second)
	defer cancel()
	response, err := sqssource.Source{Host: h.Host, Topic: "in"}.Handle(ctx, events.SQSEvent{Records: messages})
	if err != nil || ctx.Err() != nil {
		r.t.Fatalf("error %v, deadline %v", err, ctx.Err())
	}
	for _, failure := range response.BatchItemFailures {
		failed = append(failed, failure.ItemIdentifier)
	}
	slices.Sort(failed)
	return failed
}

// storedFromSource returns the bodies in the topic "in", by group and in stored order within each.
func (r *fixture) storedFromSource() (bodies []string) {
	r.t.Helper()
	var page struct{ Messages []struct{ Body string } }
	response := r.call("GET", "/v1/topics/in/messages", "")
	if err := json.Unmarshal([]byte(response.Body), &page); err != nil || response.StatusCode != http.StatusOK {
		r.t.Fatalf("%v: %s", err, response.Body)
	}
	for _, m := range page.Messages {
		bodies = append(bodies, m.Body)
	}
	slices.SortStableFunc(bodies, func(a, b string) int { return strings.Compare(a[:1], b[:1]) })
	return bodies
}

func TestSourceStopsOnlyTheGroupOfARejectedMessage(t *testing.T) {
	simulated(t, func(r *fixture) {
		r.call("PUT", "/v1/topics/in", `{"max_message_bytes":1000}`)
		messages := sourceMessages("-1", "a1", "a2", "a3", "b1", "b2", "b3", "-2")
		messages[0].Body, messages[2].Body = secretBody, secretBody
		if failed := r.deliverToSource(messages); !slices.Equal(failed, []string{"-1", "a2", "a3"}) {
			r.t.Errorf("failed: %v", failed)
		}
		if stored := r.storedFromSource(); !slices.Equal(stored, []string{"-2", "a1", "b1", "b2", "b3"}) {
			r.t.Errorf("stored: %v", stored)
		}
	})
}

func TestSourceSkipsTheDefaultDelay(t *testing.T) {
	simulated(t, func(r *fixture) {
		r.call("PUT", "/v1/topics/in", `{"default_delay":600}`)
		r.deliverToSource(sourceMessages("a1", "a2"))
		if stored := r.storedFromSource(); !slices.Equal(stored, []string{"a1", "a2"}) {
			r.t.Errorf("visible: %v", stored)
		}
	})
}

func TestSourceReportsAMissingTopic(t *testing.T) {
	simulated(t, func(r *fixture) {
		failed := r.deliverToSource(sourceMessages("-1", "a1", "a2"))
		if log := r.log.String(); len(failed) != 3 || !strings.Contains(log, `"Problems":1`) || !strings.Contains(log, `"topic":"in","error"`) {
			r.t.Errorf("failed: %v, log:\n%s", failed, log)
		}
	})
}

// TestSourceWithStoreFaults starts an outage at each store request in turn, and then redelivers the whole event.
func TestSourceWithStoreFaults(t *testing.T) {
	ids := []string{"a1", "a2", "b1"}
	for name, fault := range map[string]cloudtest.Outcome{"rejected": cloudtest.Expired, "lost": cloudtest.Lose, "hung": cloudtest.Hang} {
		for first, reached := 1, true; reached && !t.Failed(); first++ {
			simulated(t, func(r *fixture) {
				r.call("PUT", "/v1/topics/in", `{"dedup_window":3600}`)
				r.Dynamo.Set(func(n int, _ *http.Request) cloudtest.Outcome {
					if n >= first {
						return fault
					}
					return cloudtest.Pass
				})
				failed := r.deliverToSource(sourceMessages(ids...))
				reached = len(r.Dynamo.Seen()) >= first
				r.Dynamo.Set(nil)
				stored := r.storedFromSource()
				for _, id := range ids {
					if !slices.Contains(failed, id) && !slices.Contains(stored, id) {
						r.t.Errorf("%s from request %d: %s was reported as done but not stored", name, first, id)
					}
				}
				if reported := strings.Contains(r.log.String(), `"Problems":1`); reported != (len(failed) > 0) {
					r.t.Errorf("%s from request %d: failed %v, problem reported: %v", name, first, failed, reported)
				}
				time.Sleep(time.Minute)
				failed = r.deliverToSource(sourceMessages(ids...))
				stored = r.storedFromSource()
				if len(failed) > 0 || !slices.Equal(stored, ids) {
					r.t.Errorf("%s from request %d: after redelivery, failed %v and stored %v", name, first, failed, stored)
				}
			})
		}
	}
}

func TestSourceWakesTriggers(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		call(t, a.leader, event("PUT", "/v1/topics/in", `{}`, nil))
		call(t, a.consume, event("PUT", "/v1/topics/in/subscriptions/s", `{}`, nil))
		if set := call(t, a.consume, event("PUT", "/v1/topics/in/subscriptions/s/trigger", `{"lambda":"handler"}`, nil)); set.StatusCode >= 300 {
			t.Fatal(set.Body)
		}
		time.Sleep(5 * time.Minute) // the trigger's first dispatcher ends
		source := sqssource.Source{Host: a.start("produce", io.Discard).Host, Topic: "in"}
		_, err := source.Handle(t.Context(), events.SQSEvent{Records: sourceMessages("a1", "a2")})
		a.running.Wait()
		if err != nil || a.handled.Load() != 2 {
			t.Errorf("the trigger received %d messages, want 2; error %v", a.handled.Load(), err)
		}
	})
}

// Lambda's largest batch comes from a standard queue. Its messages can share a group, which has no order there.
func TestSourceStoresTheLargestBatch_Slow(t *testing.T) {
	messages := make([]events.SQSMessage, 10_000)
	for i := range messages {
		messages[i] = sourceMessages("a" + strconv.Itoa(i))[0]
		messages[i].EventSourceARN = "arn:aws:sqs:us-east-1:111122223333:q"
	}
	simulated(t, func(r *fixture) {
		failed := r.deliverToSource(messages)
		if lines := strings.Count(r.log.String(), `"messages":1000,`); len(failed) != len(messages) || lines != 10 {
			r.t.Errorf("without the topic, %d messages failed, with %d lines in the log", len(failed), lines)
		}
		r.call("PUT", "/v1/topics/in", `{"dedup_window":3600}`)
		r.call("PUT", "/v1/topics/in/subscriptions/s", `{}`)
		// The table stops responding halfway through the first delivery, which must keep what it has stored.
		r.Dynamo.Set(func(n int, _ *http.Request) cloudtest.Outcome {
			if n > len(messages)/2 {
				return cloudtest.Hang
			}
			return cloudtest.Pass
		})
		failed = r.deliverToSource(messages)
		if len(failed) != 6000 {
			r.t.Errorf("during the outage, %d messages failed", len(failed))
		}
		r.Dynamo.Set(nil)
		time.Sleep(time.Minute)
		failed = r.deliverToSource(messages)
		if status := r.call("GET", "/v1/topics/in/subscriptions/s", "").Body; len(failed) > 0 || !strings.Contains(status, `"ready":10000,`) {
			r.t.Errorf("%d messages failed; status: %.500s", len(failed), status)
		}
	})
}
