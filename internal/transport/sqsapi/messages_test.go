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

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type typed = map[string]types.MessageAttributeValue

func text(kind, value string) types.MessageAttributeValue {
	return types.MessageAttributeValue{DataType: &kind, StringValue: &value}
}

func now() string { return fmt.Sprint(time.Now().UnixMilli()) }

func waiting(in *sqs.ReceiveMessageInput) { in.WaitTimeSeconds = 20 }

func TestLifeOfAMessage(t *testing.T) {
	simulate(t, func(r *rig) {
		q, body, sentAt := r.create("q"), "12345678\"\\<&>\r\n\tä😀\ufffd", now()
		sent := must(r.SendMessage(r.Context(), &sqs.SendMessageInput{
			QueueUrl: q, MessageBody: &body, MessageGroupId: new("tenant"),
			MessageSystemAttributes: map[string]types.MessageSystemAttributeValue{"AWSTraceHeader": {DataType: new("String"), StringValue: new("Root=1")}},
		}))
		r.equal(regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`).MatchString(*sent.MessageId), true)
		r.equal(*sent.MD5OfMessageSystemAttributes, "d6619b3d47b81d3fc72c0db005a70eda")
		r.equal(r.counts(q), "1 0 0")
		time.Sleep(time.Second)
		first, firstAt := r.receive(q, 1)[0], now()
		time.Sleep(29 * time.Second)
		r.equal(bodies(r.receive(q, 1))+r.counts(q), "0 1 0")
		time.Sleep(time.Second)
		m := r.restart().receive(q, 1)[0]
		r.equal(*m.Body+*m.MessageId, body+*sent.MessageId)
		r.equal(m.Attributes, texts{
			"SenderId": "000000000000", "SentTimestamp": sentAt, "ApproximateFirstReceiveTimestamp": firstAt,
			"ApproximateReceiveCount": "2", "AWSTraceHeader": "Root=1", "MessageGroupId": "tenant",
		})
		r.equal(r.delete(r.create("other"), m), "ReceiptHandleIsInvalid")
		r.equal(r.delete(q, first)+r.counts(q), "0 0 0")
		r.equal(r.delete(q, m)+r.delete(q, m)+r.counts(q), "0 0 0")
		r.equal(r.hide(q, m, 5), badParameter)
	})
}

// The checksums are those that SQS gives for these attributes.
func TestAttributesAreSelectedAndSummed(t *testing.T) {
	simulate(t, func(r *rig) {
		send := func(q *string, a typed) string {
			return *must(r.SendMessage(r.Context(), &sqs.SendMessageInput{QueueUrl: q, MessageBody: new("msg"), MessageAttributes: a})).MD5OfMessageAttributes
		}
		const whole = "4c360f3fdafd970e05fae2f149d997f5"
		q := r.create("q", "VisibilityTimeout", "0")
		r.equal(send(q, typed{"General": text("String", "Kenobi"), "Hello": text("String", "There"), "Help.Me": text("String", "Me")}), whole)
		for pattern, want := range map[string]*string{
			"All": new(whole), ".*": new(whole), "Hello": new("a311262e065454b75da111d535b8dacd"), "Hel.*": new("83fee93c1bcd8b9a5a923ffacdc636c7"), "Hel": nil,
		} {
			m := r.receive(q, 1, func(in *sqs.ReceiveMessageInput) {
				in.MessageAttributeNames, in.MessageSystemAttributeNames[0] = []string{pattern}, "SenderId"
			})[0]
			r.equal(m.MD5OfMessageAttributes, want)
			r.equal(len(m.Attributes), 1)
		}
		binary := types.MessageAttributeValue{DataType: new("Binary"), BinaryValue: []byte("traceparent\x1e00-774062d6c37081a5a0b9b5b88e30627c-2d2482211f6489da-01")}
		r.equal(send(q, typed{"attr1": binary}), "8cbe4db156db8a94db8b801b7addb984")

		q = r.create("typed")
		for _, a := range []typed{
			{"b": binary, "n": text("Number.int", "100"), "größe": text("String.a&b=c", "ä")},
			{"b": binary, "large": text("String", strings.Repeat("x", 100_000)), "n": text("Number", "5")},
			{"spillway-dead-letter-source-id": text("String", "mine")},
		} {
			sum, m := send(q, a), r.receive(q, 1)[0]
			r.equal(m.MessageAttributes, a)
			r.equal(*m.Body+*m.MD5OfMessageAttributes, "msg"+sum)
		}
		for given, want := range (texts{"01.50": "1.5", "3.0": "3", "-0.50": "-0.5", "0.000": "0", ".5": "0.5", "1e3": "1000", "-12.5E-4": "-0.00125", "-0e999999999": "0"}) {
			send(q, typed{"n": text("Number", given)})
			r.equal(*r.receive(q, 1)[0].MessageAttributes["n"].StringValue, want)
		}
	})
}

func TestEitherAPIReadsTheOthersMessages(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q")
		must(r.SendMessage(r.Context(), &sqs.SendMessageInput{QueueUrl: q, MessageBody: new("one"), MessageGroupId: new("g"), MessageAttributes: typed{"n": text("Number", "7")}}))
		claimed := r.own("POST", "q/subscriptions/sqs/claims", "")
		r.has(claimed, `"key":"g","body":"one","headers":{"n":"7","sqs:types":"n=Number"}`)
		r.equal(r.delete(q, types.Message{ReceiptHandle: &regexp.MustCompile(`"receipt":"(.*?)"`).FindStringSubmatch(claimed)[1]})+r.counts(q), "0 0 0")
		r.own("POST", "q/messages", `{"messages":[{"body_base64":"AP8=","headers":{"kind":"raw","empty":""}}]}`)
		m := r.receive(q, 1)[0]
		r.equal(*m.Body, "AP8=")
		r.equal(m.MessageAttributes, typed{"kind": text("String", "raw"), "spillway-body-encoding": text("String", "base64")})
		must(r.system.Topics.Seek(r.Context(), "q", "sqs", topics.Start{}))
		r.equal(bodies(r.receive(q, 10)), "one AP8=")

		r.system.Consume.MaxInlineBytes = 10_000
		r.send(q, strings.Repeat("x", 20_000))
		m = r.receive(q, 1)[0]
		r.has(*m.Body+*m.MessageAttributes["spillway-body-encoding"].StringValue, `"url":"`+endpoint, `"length":20000`, "}reference")
	})
}

func TestDelays(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q")
		sent := must(r.SendMessage(r.Context(), &sqs.SendMessageInput{QueueUrl: q, MessageBody: new("late"), DelaySeconds: 900}))
		time.Sleep(899 * time.Second)
		r.equal(bodies(r.receive(q, 1))+r.counts(q), "0 0 1")
		time.Sleep(time.Second)
		r.equal(r.counts(q), "1 0 0")
		r.equal(r.receive(q, 1)[0].MessageId, sent.MessageId)
		r.set(q, "DelaySeconds", "5")
		r.send(q, "default")
		r.try("SendMessage", fields{"QueueUrl": q, "MessageBody": "now", "DelaySeconds": 0})
		r.equal(bodies(r.receive(q, 10)), "now")
		r.equal(bodies(r.receive(q, 10, waiting)), "default")
	})
}

func TestVisibility(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q")
		r.send(q, "a", "b", "c", "d")
		r.equal(r.try("ReceiveMessage", fields{"QueueUrl": q, "VisibilityTimeout": 0, "MaxNumberOfMessages": 10}), "")
		got := r.receive(q, 10)
		r.equal(bodies(got)+got[0].Attributes["ApproximateReceiveCount"], "a b c d2")
		r.equal(r.hide(q, got[0], 0)+r.counts(q), "1 3 0")
		r.equal(r.delete(q, got[0])+r.counts(q), "0 3 0")
		in := &sqs.ChangeMessageVisibilityBatchInput{QueueUrl: q}
		for i, timeout := range []int32{5, 0, 43_200, 43_201} {
			in.Entries = append(in.Entries, types.ChangeMessageVisibilityBatchRequestEntry{Id: got[i].Body, ReceiptHandle: got[i].ReceiptHandle, VisibilityTimeout: timeout})
		}
		failed := must(r.ChangeMessageVisibilityBatch(r.Context(), in)).Failed
		r.equal(*failed[0].Id+*failed[0].Code+*failed[1].Id+*failed[1].Code, "aReceiptHandleIsInvalidd"+badParameter)
		r.equal(r.counts(q), "1 2 0")
		time.Sleep(time.Hour)
		r.equal(r.counts(q), "2 1 0")
		r.equal(r.restart().hide(q, got[2], 39_601), badParameter)
		r.equal(r.hide(q, got[2], 39_600), "")
	})
}

func TestCountsAndHandlesAcrossASplit(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q")
		r.send(q, "a", "b", "c")
		r.try("SendMessage", fields{"QueueUrl": q, "MessageBody": "late", "DelaySeconds": 10})
		held := r.receive(q, 2)
		r.restart().split("q", "any")
		r.send(q, "d", "e")
		r.equal(r.counts(q), "3 2 1")
		r.equal(r.delete(q, held[0])+r.hide(q, held[1], 0)+r.counts(q), "4 0 1")
		time.Sleep(10 * time.Second)
		r.equal(slices.Sorted(strings.FieldsSeq(bodies(r.drain(q)))), []string{"b", "c", "d", "e", "late"})
		r.equal(r.counts(q), "0 0 0")
	})
}

func TestLongPollWakesAtOnce(t *testing.T) {
	simulate(t, func(r *rig) {
		const after = 7123 * time.Millisecond
		q, start := r.create("q", "ReceiveMessageWaitTimeSeconds", "10"), time.Now()
		time.AfterFunc(after, func() { r.send(q, "a") })
		m := r.receive(q, 10)[0]
		time.AfterFunc(after, func() { r.hide(q, m, 0) })
		r.equal(bodies(r.receive(q, 10)), "a")
		r.try("ReceiveMessage", fields{"QueueUrl": q, "WaitTimeSeconds": 0})
		r.equal(time.Since(start), 2*after)
		r.equal(bodies(r.receive(q, 10)), "")
		r.equal(time.Since(start), 2*after+10*time.Second)
	})
}

func TestRetention(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q", "MessageRetentionPeriod", "60")
		r.send(q, "a")
		time.Sleep(59 * time.Second)
		r.equal(r.counts(q), "1 0 0")
		time.Sleep(time.Second)
		r.equal(r.counts(q)+bodies(r.receive(q, 1)), "0 0 0")

		r.set(q, "MessageRetentionPeriod", "1209600")
		r.send(q, "deleted")
		r.deleteAll(q, r.receive(q, 10))
		r.send(q, "kept")
		for range 3 {
			time.Sleep(time.Hour)
			must(r.system.Compact.Run(r.Context()))
		}
		r.equal(regexp.MustCompile(`"body":"\w+"`).FindAllString(r.own("GET", "q/messages", ""), -1), []string{`"body":"kept"`})
	})
}

func TestDeadLetters(t *testing.T) {
	for _, suffix := range []string{"", ".fifo"} {
		simulate(t, func(r *rig) {
			dead := r.create("dead" + suffix)
			q := r.create("q"+suffix, "RedrivePolicy", redriveTo("dead"+suffix, 2))
			sent, sentAt := r.send(q, "g/1")[0], now()
			r.hide(q, r.receive(q, 1)[0], 0)
			r.equal(bodies(r.receive(q, 1)), "g/1")
			time.Sleep(30 * time.Second)
			r.equal(r.counts(q)+bodies(r.receive(q, 1))+", "+r.counts(q), "1 0 0, 0 0 0")
			m := r.receive(dead, 1)[0]
			r.equal(m.MessageId, sent.MessageId)
			r.equal(len(m.MessageAttributes), 0)
			r.has(fmt.Sprint(m.Attributes), "DeadLetterQueueSourceArn:"+arns+"q"+suffix, "ReceiveCount:3", "SentTimestamp:"+sentAt, "GroupId:g")
		})
	}
}

func TestRedrivePolicyThatNamesALink(t *testing.T) {
	simulate(t, func(r *rig) {
		r.create("dead")
		r.own("POST", "dead/rename", `{"to":"failed","leave_link":true}`)
		r.create("q", "RedrivePolicy", redriveTo("dead", 2))
		q := r.create("q", "RedrivePolicy", redriveTo("dead", 2))
		r.has(r.attributes(q)["RedrivePolicy"], arns+"dead")

		r.create("other")
		r.own("PATCH", "q/subscriptions/sqs", `{"dead_letter_topic":"other"}`)
		r.has(r.attributes(q)["RedrivePolicy"], arns+"other")
	})
}

func TestLimitInFlightIsOfAllSegments(t *testing.T) {
	simulate(t, func(r *rig) {
		q, messages := r.create("q"), make([]produce.Message, 10_000)
		for round := range 13 {
			if round == 6 {
				r.split("q", "any")
			}
			must(r.system.Produce.Produce(r.Context(), produce.Request{Topic: "q", Messages: messages}))
			if round < 12 {
				must(r.system.Consume.Claim(r.Context(), consume.ClaimRequest{Topic: "q", Subscription: "sqs", MaxMessages: 9_990}))
			}
		}
		last := r.receive(q, 10)
		for range 11 {
			r.equal(len(r.receive(q, 10)), 10)
		}
		r.equal(r.try("ReceiveMessage", fields{"QueueUrl": q}), "OverLimit")
		r.equal(r.restart().try("ReceiveMessage", fields{"QueueUrl": q}), "OverLimit")
		start := time.Now()
		r.equal(r.try("ReceiveMessage", fields{"QueueUrl": q, "WaitTimeSeconds": 20})+r.counts(q), "10000 120000 0")
		r.equal(time.Since(start), time.Second)
		r.deleteAll(q, last)
		r.equal(len(r.receive(q, 10)), 10)
	})
}

// TestManyDelayedMessagesAreEstimated sends 30 times as many as are counted.
func TestManyDelayedMessagesAreEstimated(t *testing.T) {
	const calls, limit = 3000, 1000
	for name, pause := range map[string]func(n int) int{
		"steady":     func(int) int { return 100 },
		"quickening": func(n int) int { return 1 + (calls-n)/20 },
		"in waves":   func(n int) int { return 10 + n/10%2*80 },
	} {
		simulate(t, func(r *rig) {
			q, messages := r.create("q", "DelaySeconds", "900"), make([]produce.Message, 10)
			for n := range calls {
				must(r.system.Produce.Produce(r.Context(), produce.Request{Topic: "q", Messages: messages}))
				time.Sleep(time.Duration(pause(n)) * time.Millisecond)
			}
			r.equal(r.counts(q), "0 0 30000")
			m, until := must(r.system.Topics.Open(r.Context(), "q")), queue.MillisOf(time.Now().Add(15*time.Minute))
			if got := must(r.system.Delay.Estimate(r.Context(), m, limit, until)); got < 27_000 || got > 33_000 {
				t.Errorf("%s: %d", name, got)
			}
		})
	}
}

func TestLimitOfMessagesInFlight(t *testing.T) {
	simulate(t, func(r *rig) {
		for name, want := range (texts{"q": "OverLimit", "q.fifo": ""}) {
			q, messages := r.create(name), make([]produce.Message, 10_000)
			for round := range 12 {
				if round == 11 {
					messages = messages[1:]
				}
				for i := range messages {
					messages[i].Key = fmt.Append(nil, round, i/100)
				}
				must(r.system.Produce.Produce(r.Context(), produce.Request{Topic: name, Messages: messages}))
				must(r.system.Consume.Claim(r.Context(), consume.ClaimRequest{Topic: name, Subscription: "sqs", MaxMessages: 10_000}))
			}
			r.send(q, "a/1", "b/1")
			last := r.receive(q, 10)
			r.equal(r.try("ReceiveMessage", fields{"QueueUrl": q}), want)
			r.equal(r.try("ReceiveMessage", fields{"QueueUrl": q, "WaitTimeSeconds": 1})+r.counts(q), "1 120000 0")
			r.deleteAll(q, last)
			r.equal(len(r.receive(q, 10)), 1)
		}
	})
}
