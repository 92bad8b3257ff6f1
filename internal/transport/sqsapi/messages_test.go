package sqsapi_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type typed = map[string]types.MessageAttributeValue

func text(kind, value string) types.MessageAttributeValue {
	return types.MessageAttributeValue{DataType: &kind, StringValue: &value}
}

func now() string { return fmt.Sprint(time.Now().UnixMilli()) }

func waiting(in *sqs.ReceiveMessageInput) { in.WaitTimeSeconds = 20 }

func TestMessageIsSentRedeliveredAndDeleted(t *testing.T) {
	simulate(t, func(f *fixture) {
		q, body, sentAt := f.create("q"), "12345678\"\\<&>\r\n\tä😀\ufffd", now()
		sent := must(f.SendMessage(f.Context(), &sqs.SendMessageInput{
			QueueUrl: q, MessageBody: &body, MessageGroupId: new("tenant"),
			MessageSystemAttributes: map[string]types.MessageSystemAttributeValue{"AWSTraceHeader": {DataType: new("String"), StringValue: new("Root=1")}},
		}))
		f.wantEqual(regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`).MatchString(*sent.MessageId), true)
		f.wantEqual(*sent.MD5OfMessageSystemAttributes, "d6619b3d47b81d3fc72c0db005a70eda")
		f.wantEqual(f.counts(q), "1 0 0")
		time.Sleep(time.Second)
		first, firstAt := f.receive(q, 1)[0], now()
		time.Sleep(29 * time.Second)
		f.wantEqual(bodies(f.receive(q, 1))+f.counts(q), "0 1 0")
		time.Sleep(time.Second)
		m := f.newProcess().receive(q, 1)[0]
		f.wantEqual(*m.Body+*m.MessageId, body+*sent.MessageId)
		f.wantEqual(m.Attributes, texts{
			"SenderId": "000000000000", "SentTimestamp": sentAt, "ApproximateFirstReceiveTimestamp": firstAt,
			"ApproximateReceiveCount": "2", "AWSTraceHeader": "Root=1", "MessageGroupId": "tenant",
		})
		f.wantEqual(f.delete(f.create("other"), m), "ReceiptHandleIsInvalid")
		f.wantEqual(f.delete(q, first)+f.counts(q), "0 0 0")
		f.wantEqual(f.delete(q, m)+f.delete(q, m)+f.counts(q), "0 0 0")
		f.wantEqual(f.changeVisibility(q, m, 5), badParameter)
	})
}

// The checksums are those that SQS returns for these attributes.
func TestAttributesAreSelectedAndChecksummed(t *testing.T) {
	simulate(t, func(f *fixture) {
		send := func(q *string, a typed) string {
			return *must(f.SendMessage(f.Context(), &sqs.SendMessageInput{QueueUrl: q, MessageBody: new("msg"), MessageAttributes: a})).MD5OfMessageAttributes
		}
		const whole = "4c360f3fdafd970e05fae2f149d997f5"
		q := f.create("q", "VisibilityTimeout", "0")
		f.wantEqual(send(q, typed{"General": text("String", "Kenobi"), "Hello": text("String", "There"), "Help.Me": text("String", "Me")}), whole)
		for pattern, want := range map[string]*string{
			"All": new(whole), ".*": new(whole), "Hello": new("a311262e065454b75da111d535b8dacd"), "Hel.*": new("83fee93c1bcd8b9a5a923ffacdc636c7"), "Hel": nil,
		} {
			m := f.receive(q, 1, func(in *sqs.ReceiveMessageInput) {
				in.MessageAttributeNames, in.MessageSystemAttributeNames[0] = []string{pattern}, "SenderId"
			})[0]
			f.wantEqual(m.MD5OfMessageAttributes, want)
			f.wantEqual(len(m.Attributes), 1)
		}
		binary := types.MessageAttributeValue{DataType: new("Binary"), BinaryValue: []byte("traceparent\x1e00-774062d6c37081a5a0b9b5b88e30627c-2d2482211f6489da-01")}
		f.wantEqual(send(q, typed{"attr1": binary}), "8cbe4db156db8a94db8b801b7addb984")

		q = f.create("typed")
		for _, a := range []typed{
			{"b": binary, "n": text("Number.int", "100"), "größe": text("String.a&b=c", "ä")},
			{"b": binary, "large": text("String", strings.Repeat("x", 100_000)), "n": text("Number", "5")},
			{"spillway-dead-letter-source-id": text("String", "mine")},
		} {
			sum, m := send(q, a), f.receive(q, 1)[0]
			f.wantEqual(m.MessageAttributes, a)
			f.wantEqual(*m.Body+*m.MD5OfMessageAttributes, "msg"+sum)
		}
		for given, want := range (texts{"01.50": "1.5", "3.0": "3", "-0.50": "-0.5", "0.000": "0", ".5": "0.5", "1e3": "1000", "-12.5E-4": "-0.00125", "-0e999999999": "0"}) {
			send(q, typed{"n": text("Number", given)})
			f.wantEqual(*f.receive(q, 1)[0].MessageAttributes["n"].StringValue, want)
		}
	})
}

func TestEitherAPIReadsTheOthersMessages(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		must(f.SendMessage(f.Context(), &sqs.SendMessageInput{QueueUrl: q, MessageBody: new("one"), MessageGroupId: new("g"), MessageAttributes: typed{"n": text("Number", "7")}}))
		claimed := f.native("POST", "q/subscriptions/sqs/claims", "")
		f.wantContains(claimed, `"key":"g","body":"one","headers":{"n":"7","sqs:types":"n=Number"}`)
		f.wantEqual(f.delete(q, types.Message{ReceiptHandle: &regexp.MustCompile(`"receipt":"(.*?)"`).FindStringSubmatch(claimed)[1]})+f.counts(q), "0 0 0")
		f.native("POST", "q/messages", `{"messages":[{"body_base64":"AP8=","headers":{"kind":"raw","empty":""}}]}`)
		m := f.receive(q, 1)[0]
		f.wantEqual(*m.Body, "AP8=")
		f.wantEqual(m.MessageAttributes, typed{"kind": text("String", "raw"), "spillway-body-encoding": text("String", "base64")})
		must(f.system.Topics.Seek(f.Context(), "q", "sqs", topics.Start{}))
		f.wantEqual(bodies(f.receive(q, 10)), "one") // the other is still in flight
		f.wantEqual(f.delete(q, m)+f.counts(q), "0 1 0")

		f.system.Consume.Views.MaxInlineBytes = 10_000
		f.send(q, strings.Repeat("x", 20_000))
		m = f.receive(q, 1)[0]
		f.wantContains(*m.Body+*m.MessageAttributes["spillway-body-encoding"].StringValue, `"url":"`+endpoint, `"length":20000`, "}reference")
	})
}

func TestDelayedMessagesBecomeVisibleWhenDue(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		sent := must(f.SendMessage(f.Context(), &sqs.SendMessageInput{QueueUrl: q, MessageBody: new("late"), DelaySeconds: 900}))
		time.Sleep(899 * time.Second)
		f.wantEqual(bodies(f.receive(q, 1))+f.counts(q), "0 0 1")
		time.Sleep(time.Second)
		f.wantEqual(f.counts(q), "1 0 0")
		f.wantEqual(f.receive(q, 1)[0].MessageId, sent.MessageId)
		f.setAttribute(q, "DelaySeconds", "5")
		f.send(q, "default")
		f.errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": "now", "DelaySeconds": 0})
		f.wantEqual(bodies(f.receive(q, 10)), "now")
		f.wantEqual(bodies(f.receive(q, 10, waiting)), "default")
	})
}

func TestVisibilityTimeoutCanBeChanged(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		f.send(q, "a", "b", "c", "d")
		f.wantEqual(f.errorCode("ReceiveMessage", fields{"QueueUrl": q, "VisibilityTimeout": 0, "MaxNumberOfMessages": 10}), "")
		got := f.receive(q, 10)
		f.wantEqual(bodies(got)+got[0].Attributes["ApproximateReceiveCount"], "a b c d2")
		f.wantEqual(f.changeVisibility(q, got[0], 0)+f.counts(q), "1 3 0")
		f.wantEqual(f.delete(q, got[0])+f.counts(q), "0 3 0")
		in := &sqs.ChangeMessageVisibilityBatchInput{QueueUrl: q}
		for i, timeout := range []int32{5, 0, 43_200, 43_201} {
			in.Entries = append(in.Entries, types.ChangeMessageVisibilityBatchRequestEntry{Id: got[i].Body, ReceiptHandle: got[i].ReceiptHandle, VisibilityTimeout: timeout})
		}
		failed := must(f.ChangeMessageVisibilityBatch(f.Context(), in)).Failed
		f.wantEqual(*failed[0].Id+*failed[0].Code+*failed[1].Id+*failed[1].Code, "aReceiptHandleIsInvalidd"+badParameter)
		f.wantEqual(f.counts(q), "1 2 0")
		time.Sleep(time.Hour)
		f.wantEqual(f.counts(q), "2 1 0")
		f.wantEqual(f.newProcess().changeVisibility(q, got[2], 39_601), badParameter)
		f.wantEqual(f.changeVisibility(q, got[2], 39_600), "")
	})
}

func TestCountsAndHandlesAcrossASplit(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		f.send(q, "a", "b", "c")
		f.errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": "late", "DelaySeconds": 10})
		held := f.receive(q, 2)
		f.newProcess().split("q", "any")
		f.send(q, "d", "e")
		f.wantEqual(f.counts(q), "3 2 1")
		f.wantEqual(f.delete(q, held[0])+f.changeVisibility(q, held[1], 0)+f.counts(q), "4 0 1")
		time.Sleep(10 * time.Second)
		f.wantEqual(slices.Sorted(strings.FieldsSeq(bodies(f.drain(q)))), []string{"b", "c", "d", "e", "late"})
		f.wantEqual(f.counts(q), "0 0 0")
	})
}

func TestLongPollWaitsAtTheEndOfASealedQueue(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q", "ReceiveMessageWaitTimeSeconds", "10")
		f.native("POST", "q/seal", "")
		start := time.Now()
		f.wantEqual(bodies(f.receive(q, 10)), "")
		f.wantEqual(time.Since(start), 10*time.Second)
	})
}

func TestLongPollWakesAtOnce(t *testing.T) {
	simulate(t, func(f *fixture) {
		const after = 7123 * time.Millisecond
		q, start := f.create("q", "ReceiveMessageWaitTimeSeconds", "10"), time.Now()
		time.AfterFunc(after, func() { f.send(q, "a") })
		m := f.receive(q, 10)[0]
		time.AfterFunc(after, func() { f.changeVisibility(q, m, 0) })
		f.wantEqual(bodies(f.receive(q, 10)), "a")
		f.errorCode("ReceiveMessage", fields{"QueueUrl": q, "WaitTimeSeconds": 0})
		f.wantEqual(time.Since(start), 2*after)
		f.wantEqual(bodies(f.receive(q, 10)), "")
		f.wantEqual(time.Since(start), 2*after+10*time.Second)
	})
}

func TestRetentionRemovesExpiredAndDeletedMessages(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q", "MessageRetentionPeriod", "60")
		f.send(q, "a")
		time.Sleep(59 * time.Second)
		f.wantEqual(f.counts(q), "1 0 0")
		time.Sleep(time.Second)
		f.wantEqual(f.counts(q)+bodies(f.receive(q, 1)), "0 0 0")

		f.setAttribute(q, "MessageRetentionPeriod", "1209600")
		f.send(q, "deleted")
		f.deleteAll(q, f.receive(q, 10))
		f.send(q, "kept")
		for range 3 {
			time.Sleep(time.Hour)
			must(f.system.Compact.Run(f.Context()))
		}
		f.wantEqual(regexp.MustCompile(`"body":"\w+"`).FindAllString(f.native("GET", "q/messages", ""), -1), []string{`"body":"kept"`})
	})
}

func TestDeadLettersKeepTheirIdentity(t *testing.T) {
	for _, suffix := range []string{"", ".fifo"} {
		simulate(t, func(f *fixture) {
			dead := f.create("dead" + suffix)
			q := f.create("q"+suffix, "RedrivePolicy", redriveTo("dead"+suffix, 2))
			sent, sentAt := f.send(q, "g/1")[0], now()
			f.changeVisibility(q, f.receive(q, 1)[0], 0)
			f.wantEqual(bodies(f.receive(q, 1)), "g/1")
			time.Sleep(30 * time.Second)
			f.wantEqual(f.counts(q)+bodies(f.receive(q, 1))+", "+f.counts(q), "1 0 0, 0 0 0")
			m := f.receive(dead, 1)[0]
			f.wantEqual(m.MessageId, sent.MessageId)
			f.wantEqual(len(m.MessageAttributes), 0)
			f.wantContains(fmt.Sprint(m.Attributes), "DeadLetterQueueSourceArn:"+arns+"q"+suffix, "ReceiveCount:3", "SentTimestamp:"+sentAt, "GroupId:g")
		})
	}
}

func TestPostponedMessagesAreNotVisible(t *testing.T) {
	for name, settings := range map[string]string{"without a backoff": `{}`, "with a backoff": `{"backoff":[5]}`} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				f.create("dead")
				q := f.create("q", "RedrivePolicy", redriveTo("dead", 1))
				f.native("PATCH", "q/subscriptions/sqs", settings)
				f.send(q, "postponed")
				receipt := regexp.MustCompile(`"receipt":(".*?")`).FindStringSubmatch(f.native("POST", "q/subscriptions/sqs/claims", ""))[1]
				f.native("POST", "q/subscriptions/sqs/release", `{"receipts":[`+receipt+`],"delay":600,"count_delivery":false}`)
				f.wantEqual(bodies(f.receive(q, 1))+f.counts(q), "0 1 0")

				// A message that has used up its deliveries is visible, so that an autoscaler starts a worker that dead-letters it.
				f.send(q, "exhausted")
				f.wantEqual(bodies(f.receive(q, 1))+" "+f.counts(q), "exhausted 0 2 0")
				time.Sleep(30 * time.Second)
				f.wantEqual(f.counts(q), "1 1 0")
				f.wantEqual(bodies(f.receive(q, 1))+f.counts(q), "0 1 0")
				time.Sleep(600 * time.Second)
				f.wantEqual(f.counts(q), "1 0 0")
			})
		})
	}
}

func TestRedrivePolicyThatNamesALink(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("dead")
		f.native("POST", "dead/rename", `{"to":"failed","leave_link":true}`)
		f.create("q", "RedrivePolicy", redriveTo("dead", 2))
		q := f.create("q", "RedrivePolicy", redriveTo("dead", 2))
		f.wantContains(f.attributes(q)["RedrivePolicy"], arns+"dead")

		f.create("other")
		f.native("PATCH", "q/subscriptions/sqs", `{"dead_letter_topic":"other"}`)
		f.wantContains(f.attributes(q)["RedrivePolicy"], arns+"other")
	})
}

func TestInFlightLimitCoversAllSegments(t *testing.T) {
	simulate(t, func(f *fixture) {
		q, messages := f.create("q"), make([]produce.Message, 10_000)
		for round := range 13 {
			if round == 6 {
				f.split("q", "any")
			}
			must(f.system.Produce.Produce(f.Context(), produce.Request{Topic: "q", Messages: messages}))
			if round < 12 {
				must(f.system.Consume.Claim(f.Context(), consume.ClaimRequest{Topic: "q", Subscription: "sqs", MaxMessages: 9_990}))
			}
		}
		last := f.receive(q, 10)
		for range 11 {
			f.wantEqual(len(f.receive(q, 10)), 10)
		}
		f.wantEqual(f.errorCode("ReceiveMessage", fields{"QueueUrl": q}), "OverLimit")
		f.wantEqual(f.newProcess().errorCode("ReceiveMessage", fields{"QueueUrl": q}), "OverLimit")
		start := time.Now()
		f.wantEqual(f.errorCode("ReceiveMessage", fields{"QueueUrl": q, "WaitTimeSeconds": 20})+f.counts(q), "10000 120000 0")
		f.wantEqual(time.Since(start), time.Second)
		f.deleteAll(q, last)
		f.wantEqual(len(f.receive(q, 10)), 10)
	})
}

// The test sends 30 times as many messages as are counted exactly.
func TestManyDelayedMessagesAreEstimated_Slow(t *testing.T) {
	const calls, limit = 3000, 1000
	for name, pause := range map[string]func(n int) int{
		"steady":     func(int) int { return 100 },
		"quickening": func(n int) int { return 1 + (calls-n)/20 },
		"in waves":   func(n int) int { return 10 + n/10%2*80 },
	} {
		simulate(t, func(f *fixture) {
			q, messages := f.create("q", "DelaySeconds", "900"), make([]produce.Message, 10)
			for n := range calls {
				must(f.system.Produce.Produce(f.Context(), produce.Request{Topic: "q", Messages: messages}))
				time.Sleep(time.Duration(pause(n)) * time.Millisecond)
			}
			f.wantEqual(f.counts(q), "0 0 30000")
			m, until := must(f.system.Catalog.Open(f.Context(), "q")), queue.MillisOf(time.Now().Add(15*time.Minute))
			if got := must(f.system.Delay.Estimate(f.Context(), m, limit, until)); got < 27_000 || got > 33_000 {
				t.Errorf("%s: got an estimate of %d, want 27000 to 33000", name, got)
			}
		})
	}
}

func TestInFlightLimitStopsReceives(t *testing.T) {
	simulate(t, func(f *fixture) {
		for name, want := range (texts{"q": "OverLimit", "q.fifo": ""}) {
			q, messages := f.create(name), make([]produce.Message, 10_000)
			for round := range 12 {
				if round == 11 {
					messages = messages[1:]
				}
				for i := range messages {
					messages[i].Key = fmt.Append(nil, round, i/100)
				}
				must(f.system.Produce.Produce(f.Context(), produce.Request{Topic: name, Messages: messages}))
				must(f.system.Consume.Claim(f.Context(), consume.ClaimRequest{Topic: name, Subscription: "sqs", MaxMessages: 10_000}))
			}
			f.send(q, "a/1", "b/1")
			last := f.receive(q, 10)
			f.wantEqual(f.errorCode("ReceiveMessage", fields{"QueueUrl": q}), want)
			f.wantEqual(f.errorCode("ReceiveMessage", fields{"QueueUrl": q, "WaitTimeSeconds": 1})+f.counts(q), "1 120000 0")
			f.deleteAll(q, last)
			f.wantEqual(len(f.receive(q, 10)), 1)
		}
	})
}

func TestInFlightCountReadsNoPages(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		for range 1000 {
			must(f.system.Produce.Produce(f.Context(), produce.Request{Topic: "q", Messages: make([]produce.Message, 1)}))
		}
		f.split("q", "any")
		counts := meter.New()
		f.wantEqual(len(f.process(counts.Meta(f.records), rest.Deps{}).receive(q, 1)), 1)
		if got := counts.Snapshot(); got.Ops("query page") != 1 {
			t.Errorf("want only the page of the received message to be read, got:\n%s", got)
		}
	})
}
