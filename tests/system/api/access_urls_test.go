package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// inlineLimit is the size above which the bodies of these tests come as URLs.
const inlineLimit = 16 << 10

// typedPresigner issues URLs that show their object and their content type.
type typedPresigner struct{ teststore.Presigner }

func (typedPresigner) PresignGet(_ context.Context, key, contentType string, _ time.Time) (blob.Request, error) {
	return blob.Request{URL: "https://objects.test/" + key + "?type=" + contentType}, nil
}

// runURLCase is runAccessCase with a small limit for inline bodies. Triggers run in the fixture's first process.
func runURLCase(t *testing.T, name string, test func(*accessFixture), options ...func(*system.Deps)) {
	runAccessCase(t, name, func(fx *accessFixture) {
		fx.Restart(append(options, func(d *system.Deps) { d.MaxInlineBytes, d.Presigner = inlineLimit, typedPresigner{} })...)
		fx.addToken(rest.Token{Name: "unused", Secret: "unused", Rights: []rest.Right{rest.RightRead}}) // rebuilds the handler
		test(fx)
	})
}

// download returns the body that a reference locates, and all that its URL shows.
func (fx *accessFixture) download(r *wire.Reference) (body, object string) {
	fx.T.Helper()
	if r == nil {
		fx.T.Errorf("got no reference")
		return "", ""
	}
	u, err := url.Parse(r.URL)
	fx.Must(err)
	data, err := fx.Objects.Get(fx.T.Context(), u.Path[1:], blob.Span{}, nil)
	fx.Must(err)
	data, object = data[r.Offset:][:r.Length], string(data)
	if r.Checksum != blob.FormatChecksum(blob.CRC32C(data)) {
		fx.T.Errorf("the checksum %q is not that of the body", r.Checksum)
	}
	return string(data), object
}

func (c caller) claimOne(path, options string) wire.Message {
	c.fx.T.Helper()
	return decode[wire.MessageList](c.fx.T, c.must(`POST %s/claims {"max_messages":1%s}`, path, options)).Messages[0]
}

func (c caller) renew(path, receipt, options string) wire.ReceiptResult {
	c.fx.T.Helper()
	return decode[wire.ReceiptsAnswer](c.fx.T, c.must(`POST %s/extend {"receipts":[%q],"references":true%s}`, path, receipt, options)).Results[0]
}

func TestURLsOfSharedBatchesShowOnlyTheirMessage(t *testing.T) {
	const source = "/v1/topics/payroll-a/subscriptions/sqs"
	deadLetterFirst := func(fx *accessFixture, dead string) {
		setDeadLetterTopic("PATCH", "sqs")(fx.operator, ends{"payroll-a", dead})
		fx.operator.must(`POST %s/release {"receipts":[%q],"dead_letter":true}`, source, fx.operator.claimOne(source, "").Receipt)
	}
	origins := map[string]func(*accessFixture) (topic string){
		"dead letter": func(fx *accessFixture) string { deadLetterFirst(fx, "shop-b"); return "shop-b" },
		"redriven": func(fx *accessFixture) string {
			fx.createQueue("payroll-dead")
			deadLetterFirst(fx, "payroll-dead")
			fx.operator.must(`POST /v1/topics/payroll-dead/redrive {"to":"shop-b"}`)
			fx.runRedrives()
			return "shop-b"
		},
		"fork": func(fx *accessFixture) string {
			fx.operator.must(`POST /v1/topics/payroll-a/fork {"to":"shop-fork","at":1}`)
			fx.operator.must(`PUT /v1/topics/shop-fork/subscriptions/sqs {}`)
			return "shop-fork"
		},
	}
	// read returns a reference from each route that has one for the topic's only message.
	read := func(c caller, topic string) map[string]*wire.Reference {
		t, path := c.fx.T, "/v1/topics/"+topic
		first := func(format string, args ...any) wire.Message {
			page := c.must("GET "+path+format, args...)
			lists := decode[struct{ Messages, Records []wire.Message }](t, page)
			messages := slices.Concat(lists.Messages, lists.Records)
			if len(messages) != 1 {
				t.Fatalf("%s: got %s, want one message", format, page)
			}
			return messages[0]
		}
		claim := func(name, options string) wire.Message {
			c.must("PUT %s/subscriptions/%s {}", path, name)
			return c.claimOne(path+"/subscriptions/"+name, options)
		}
		m := claim("inline", "")
		id, err := queue.ParseMessageID(m.ID)
		if err != nil || m.DedupID != "id" || m.Key != "k" || m.Headers["own"] != "header" {
			t.Errorf("the message has changed: %+v", m)
		}
		c.must("PUT %s/subscriptions/frames {}", path)
		req := httptest.NewRequest(http.MethodPost, path+"/subscriptions/frames/claims", strings.NewReader("{}"))
		req.Header.Set("Accept", wire.MediaTypeBatch)
		if got := c.send(req, "a claim of frames"); got.status != http.StatusOK || strings.Contains(got.body, "neighbor") {
			t.Errorf("claim of frames: %v", got)
		}
		sqs := decode[struct{ Messages []struct{ Body string } }](t, c.must(`SQS ReceiveMessage {"QueueUrl":"/%s"}`, topic)).Messages[0]
		return map[string]*wire.Reference{
			"claim": m.Reference, "claim by reference": claim("reference", `,"deliver":"reference"`).Reference,
			"renewal": c.renew(path+"/subscriptions/inline", m.Receipt, "").Reference, "SQS": decode[*wire.Reference](t, sqs.Body),
			"peek": first("/messages").Reference, "newest": first("/messages?newest_first=true").Reference, "search": first("/messages?key=k").Reference,
			"message": decode[wire.Message](t, c.must("GET %s/messages/%s", path, m.ID)).Reference,
			"log":     first("/segments/%s/records?offset=0&include_redriven=true", id.Segment).Reference,
		}
	}
	for name, passOn := range origins {
		for _, behindGateway := range []bool{false, true} {
			runURLCase(t, fmt.Sprint(name, ", behind a gateway: ", behindGateway), func(fx *accessFixture) {
				want := randomText(fx.T, 2*inlineLimit)
				fx.operator.must(`POST /v1/topics/payroll-a/messages?copies=true {"messages":[{"key":"k","dedup_id":"id","headers":{"own":"header"},"body":%q},`+
					`{"key":"k","headers":{"neighbor":"1"},"body":"neighbor"}]}`, want)
				reader := fx.tenant
				if behindGateway {
					reader = fx.operator
				}
				for route, reference := range read(reader, passOn(fx)) {
					if body, object := fx.download(reference); body != want || strings.Contains(object, "neighbor") {
						fx.T.Errorf("%s: the URL has the body: %t, and its neighbor: %t", route, body == want, strings.Contains(object, "neighbor"))
					}
				}
				if keys := fx.ObjectKeys(); len(keys) != 2 {
					fx.T.Errorf("got the objects %v, want the batch and one copy", keys)
				}
				if found := fx.Fsck(); len(found) > 0 {
					fx.T.Errorf("fsck: %v", found)
				}
				fx.compactForHours()
				fx.Audit()
			}, func(d *system.Deps) { d.HiddenScopes = behindGateway })
		}
	}
}

func TestLongInheritedRunIsDeliveredInlineInParts(t *testing.T) {
	runURLCase(t, "a fork", func(fx *accessFixture) {
		var messages []map[string]string // equal bodies would compress into a payload record, which has no URL
		for body := range slices.Chunk([]byte(randomText(fx.T, 2*inlineLimit)[:inlineLimit*2/5*5]), inlineLimit*2/5) {
			messages = append(messages, map[string]string{"key": "k", "body": string(body)})
		}
		list, err := json.Marshal(messages)
		fx.Must(err)
		fx.tenant.must(`POST /v1/topics/shop-a/messages {"messages":%s}`, list)
		fx.tenant.must(`POST /v1/topics/shop-a/fork {"to":"shop-fork"}`)
		fx.tenant.must(`PUT /v1/topics/shop-fork/subscriptions/s {}`)
		for _, want := range []int{2, 2, 1} {
			got := decode[wire.MessageList](fx.T, fx.tenant.must(`POST /v1/topics/shop-fork/subscriptions/s/claims {"deliver":"reference"}`)).Messages
			if len(got) != want || slices.ContainsFunc(got, func(m wire.Message) bool { return m.Body == nil || m.Attempt != 1 }) {
				fx.T.Errorf("got %d messages, want %d, inline and at their first attempt", len(got), want)
			}
		}
	})
}

func TestRenewal(t *testing.T) {
	const path, long = "/v1/topics/shop-a/subscriptions/sqs", `,"visibility_timeout":43200`
	produceBatch := func(fx *accessFixture) (body string) {
		body = randomText(fx.T, 2*inlineLimit)
		fx.tenant.must(`POST /v1/topics/shop-a/messages {"messages":[{"key":"k","headers":{"content-type":"video/mp4"},"body":%q},{"key":"k","body":"2"}]}`, body)
		return body
	}
	wantCode := func(fx *accessFixture, got wire.ReceiptResult, want queue.Code) {
		fx.T.Helper()
		if got.OK || got.Reference != nil || got.Error == nil || got.Error.Code != want {
			fx.T.Errorf("got %+v, want %s", got, want)
		}
	}
	runURLCase(t, "an upload has its type, also if it was delivered inline", func(fx *accessFixture) {
		object, err := fx.Produce.PutUpload(fx.T.Context(), fx.Topic("shop-a"), bytes.NewReader([]byte("film")), blob.Expected{Size: 4})
		fx.Must(err)
		types := []string{"video/mp4", "audio/mp4"}
		for _, name := range types {
			reference := produce.Reference{Object: object, Headers: map[string]string{"content-type": name}}
			fx.Must(fx.Produce.References(fx.T.Context(), produce.ReferencesRequest{Topic: "shop-a", References: []produce.Reference{reference}}))
		}
		inline := decode[wire.MessageList](fx.T, fx.tenant.must("POST %s/claims {}", path)).Messages
		fx.tenant.must("PUT %s2 {}", path)
		byReference := decode[wire.MessageList](fx.T, fx.tenant.must(`POST %s2/claims {"deliver":"reference"}`, path)).Messages
		for i, name := range types {
			for _, r := range []*wire.Reference{byReference[i].Reference, fx.tenant.renew(path, inline[i].Receipt, "").Reference} {
				if body, whole := fx.download(r); body != "film" || whole != body || !strings.HasSuffix(r.URL, "?type="+name) {
					fx.T.Errorf("got %+v, want the whole object as %s", r, name)
				}
			}
		}
	})
	runURLCase(t, "it follows a merge, and a batch has no type", func(fx *accessFixture) {
		fx.operator.must(`PATCH /v1/topics/shop-a {"retention":{"age":0,"consumed":0}}`) // a short-lived topic is not merged
		want := produceBatch(fx)
		produceBatch(fx)
		produceBatch(fx)
		m := fx.tenant.claimOne(path, long)
		head, err := fx.Consume.Log.Head(fx.T.Context(), fx.Topic("shop-a").Route(queue.SlotOf([]byte("k"))).ID)
		fx.Must(errors.Join(err, fx.Consume.Log.Roll(fx.T.Context(), head)))
		fx.PutRecord(&record.Work{Due: fx.Millis().Add(time.Hour), Segment: head.Segment, Topic: fx.Topic("shop-a").ID()}) // few rolls put one
		for range 3 {
			fx.Advance(3 * time.Hour)
			fx.Must(fx.Compact.Run(fx.T.Context()))
		}
		got := fx.tenant.renew(path, m.Receipt, "").Reference
		if body, _ := fx.download(got); body != want || got.URL == m.Reference.URL || !strings.HasSuffix(got.URL, "?type=") {
			fx.T.Errorf("got %+v, want the body in another object than %s", got, m.Reference.URL)
		}
		if want := wire.Time(fx.Millis().Add(queue.PresignTTL)); got.ExpiresAt != want {
			fx.T.Errorf("the URL expires at %v, want %v", got.ExpiresAt, want)
		}
	}, func(d *system.Deps) { d.Compact.TargetBytes = 5 * inlineLimit })
	runURLCase(t, "only a visibility timeout changes the claim", func(fx *accessFixture) {
		produceBatch(fx)
		m := fx.tenant.claimOne(path, `,"visibility_timeout":10`)
		fx.Advance(9 * time.Second)
		fx.download(fx.tenant.renew(path, m.Receipt, "").Reference)
		fx.Advance(time.Second)
		wantCode(fx, fx.tenant.renew(path, m.Receipt, ""), queue.CodeClaimLost)
		fx.download(fx.tenant.renew(path, m.Receipt, long).Reference)
		fx.Advance(time.Hour)
		fx.download(fx.tenant.renew(path, m.Receipt, "").Reference)
	})
	for name, end := range map[string]string{
		"acknowledged": "POST " + path + `/ack {"receipts":["RECEIPT"]}`,
		"released":     "POST " + path + `/release {"receipts":["RECEIPT"]}`,
		"purged":       "POST /v1/topics/shop-a/purge {}",
	} {
		runURLCase(t, name, func(fx *accessFixture) {
			produceBatch(fx)
			m := fx.tenant.claimOne(path, long)
			fx.tenant.must("%s", strings.Replace(end, "RECEIPT", m.Receipt, 1))
			wantCode(fx, fx.tenant.renew(path, m.Receipt, ""), queue.CodeClaimLost)
			wantCode(fx, fx.tenant.renew(path, m.Receipt, long), queue.CodeClaimLost)
		})
	}
	runURLCase(t, "dropped by retention", func(fx *accessFixture) {
		produceBatch(fx)
		m := fx.tenant.claimOne(path, long)
		fx.operator.must(`PATCH /v1/topics/shop-a {"retention":{"age":3600,"consumed":60}}`)
		for range 3 {
			fx.Advance(3 * time.Hour)
			fx.Must(fx.Compact.Run(fx.T.Context()))
		}
		wantCode(fx, fx.tenant.renew(path, m.Receipt, ""), queue.CodeClaimLost)
	})
	runURLCase(t, "each receipt has its own result", func(fx *accessFixture) {
		fx.produce("shop-a")
		small := fx.tenant.claimOne(path, "").Receipt
		two, err := queue.ParseReceipt(small)
		fx.Must(err)
		two.Hi++
		got := decode[wire.ReceiptsAnswer](fx.T, fx.tenant.must(`POST %s/extend {"receipts":["x",%q,%q],"references":true}`, path, two, small)).Results
		wantCode(fx, got[0], queue.CodeInvalidArgument)
		wantCode(fx, got[1], queue.CodeInvalidArgument)
		if !got[2].OK || got[2].Reference != nil {
			fx.T.Errorf("got %+v for a body in the metadata store, want success without a reference", got[2])
		}
		tooMany := strings.Repeat(fmt.Sprintf("%q,", small), queue.MaxReferences)
		if res := fx.tenant.do(`POST %s/extend {"receipts":[%s%q],"references":true}`, path, tooMany, small); res.status != http.StatusBadRequest {
			fx.T.Errorf("too many receipts: %v", res)
		}
	})
}
