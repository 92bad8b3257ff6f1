package rest_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// slowObjects is an object store whose writes take time.
type slowObjects struct {
	blob.Store
	delay time.Duration
}

func (s slowObjects) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	time.Sleep(s.delay)
	return s.Store.Create(ctx, prefix, data)
}

// newFloodedAPI returns all three APIs with smallBudget. Each has the topics or queues "flood" and "quiet".
func newFloodedAPI(t *testing.T, storeDelay time.Duration) *api {
	a := newSystem(t)
	p := a.NewProcess(func(d *system.Deps) { d.Blob = slowObjects{a.Objects, storeDelay} })
	a.handler = rest.New(p.System, rest.Deps{BodyBytes: smallBudget, SQS: snsapi.ForSystem(p.System, sqsapi.Deps{Authenticate: sqsapi.Anyone})})
	for _, name := range []string{"flood", "quiet"} {
		wantEqual(t, "CreateQueue", a.statusOf(sqsRequest("CreateQueue", `{"QueueName":"`+name+`"}`)), http.StatusOK)
		wantEqual(t, "CreateTopic", a.statusOf(formRequest("Action=CreateTopic&Name="+name)), http.StatusOK)
	}
	a.Subscribe("flood", "workers", topics.SubscriptionConfig{})
	return a
}

const floodWorkers = "/v1/topics/flood/subscriptions/workers"

func (a *api) statusOf(r *http.Request) int {
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, r)
	if strings.Contains(strings.ToLower(w.Body.String()), "throttl") {
		return http.StatusTooManyRequests // SQS and SNS have statuses of their own
	}
	return w.Code
}

func postRequest(path, body string) *http.Request {
	return httptest.NewRequest(http.MethodPost, path, strings.NewReader(body))
}

func sqsRequest(action, body string) *http.Request {
	r := postRequest("/", body)
	r.Header.Set("X-Amz-Target", "AmazonSQS."+action)
	return r
}

func formRequest(body string) *http.Request {
	r := postRequest("/", body)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	return r
}

// sendRequest returns a send. Like the AWS SDK for Go, it names the queue after the message.
func sendRequest(protocol, topic string, size int) *http.Request {
	switch protocol {
	case "SQS":
		return sqsRequest("SendMessage", `{"MessageBody":"`+strings.Repeat("x", size)+`","QueueUrl":"/000000000000/`+topic+`"}`)
	case "SNS":
		return formRequest("Action=Publish&Message=" + strings.Repeat("x", size) + "&TopicArn=arn:aws:sns:us-east-1:000000000000:" + topic)
	}
	return postRequest("/v1/topics/"+topic+"/messages", produceRequest(size))
}

// startAll starts n requests. The returned function waits for them, and counts their statuses.
func (a *api) startAll(n int, request func() *http.Request) (wait func() map[int]int) {
	statuses := make(chan int, n)
	for range n {
		go func() { statuses <- a.statusOf(request()) }()
	}
	synctest.Wait()
	return func() map[int]int {
		counts := make(map[int]int)
		for range n {
			counts[<-statuses]++
		}
		return counts
	}
}

// watchedBody calls onRead before its first read.
type watchedBody struct {
	io.ReadCloser
	once   sync.Once
	onRead func()
}

func (b *watchedBody) Read(p []byte) (int, error) {
	b.once.Do(b.onRead)
	return b.ReadCloser.Read(p)
}

func onRead(r *http.Request, f func()) *http.Request {
	r.Body = &watchedBody{ReadCloser: r.Body, onRead: f}
	return r
}

// The flood and its victim differ only in the name. No send of the flood finishes before the victim would give up.
func TestFloodDoesNotThrottleAnotherTopic(t *testing.T) {
	for _, protocol := range []string{"native", "SQS", "SNS"} {
		for size, memory := range map[int]int{100_000: smallBudget / 2, 25_000: smallBudget / 8} {
			t.Run(fmt.Sprint(protocol, "/", size), func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					a := newFloodedAPI(t, 6*time.Second)
					var read atomic.Int64
					flood := a.startAll(40, func() *http.Request { return onRead(sendRequest(protocol, "flood", size), func() { read.Add(1) }) })
					wantEqual(t, "bodies in memory", int(read.Load()), memory/size)
					wantEqual(t, "the victim's status", a.statusOf(sendRequest(protocol, "quiet", size)), http.StatusOK)
					if got := flood(); got[http.StatusOK] == 0 || got[http.StatusTooManyRequests] == 0 {
						t.Errorf("the flood got the statuses %v, want successes and throttling", got)
					}
				})
			})
		}
	}
}

// The network is the bottleneck, so the flood never exceeds its topic's share, and the victim must overtake it.
func TestFloodOfUploadsTakesTurnsWithOtherFlows(t *testing.T) {
	for name, c := range map[string]struct {
		protocol, address, authorization string
		size                             int
	}{
		"another topic":      {protocol: "native"},
		"another address":    {protocol: "SQS", address: "192.0.2.2:1"},
		"another access key": {protocol: "SQS", authorization: "AWS4-HMAC-SHA256 Credential=other/20000101"},
		"another size":       {protocol: "SQS", size: 20_000},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				const size = 60_000
				a := newFloodedAPI(t, 0)
				defer a.startAll(30, func() *http.Request {
					return onRead(sendRequest(c.protocol, "flood", size), func() { time.Sleep(1900 * time.Millisecond) })
				})()
				victim, start := sendRequest(c.protocol, "quiet", cmp.Or(c.size, size)), time.Now()
				victim.RemoteAddr = cmp.Or(c.address, victim.RemoteAddr)
				victim.Header.Set("Authorization", c.authorization)
				wantEqual(t, "the victim's status", a.statusOf(victim), http.StatusOK)
				wantEqual(t, "the victim's wait", time.Since(start), 1900*time.Millisecond)
			})
		})
	}
}

func TestBurstWaitsForItsTopicsShare(t *testing.T) {
	for name, c := range map[string]struct {
		sends int
		delay time.Duration
	}{
		"larger than the budget, but short": {30, 50 * time.Millisecond},
		"slow, but in nobody's way":         {7, 3 * time.Second},
	} {
		faketime.Test(t, func(t *testing.T) {
			burst := newFloodedAPI(t, c.delay).startAll(c.sends, func() *http.Request { return sendRequest("SQS", "flood", 25_000) })
			wantEqual(t, name, burst(), map[int]int{http.StatusOK: c.sends})
		})
	}
}

func TestAcksGetThroughAFloodOfTheirTopic(t *testing.T) {
	for name, c := range map[string]struct {
		sendBytes, ackBytes int
		wait                time.Duration
	}{
		"a usual ack":                    {25_000, 0, 0},
		"a long ack, and large sends":    {100_000, 25_000, 0},
		"a long ack, and sends its size": {25_000, 25_000, 2 * time.Second},
	} {
		faketime.Test(t, func(t *testing.T) {
			a := newFloodedAPI(t, 6*time.Second)
			a.Send("flood", produce.Message{Body: []byte("x")})
			var claimed wire.MessageList
			a.ok(t, &claimed, "POST", floodWorkers+"/claims", `{}`)
			defer a.startAll(40, func() *http.Request { return sendRequest("native", "flood", c.sendBytes) })()
			start := time.Now()
			a.ok(t, nil, "POST", floodWorkers+"/ack", fmt.Sprintf(`{"receipts":[%q]}%*s`, claimed.Messages[0].Receipt, c.ackBytes, ""))
			wantEqual(t, name, time.Since(start), c.wait)
		})
	}
}

// The padding stands for piggybacked acks, or for names of attributes.
func TestLongPollsHoldNoneOfTheBudget(t *testing.T) {
	padding := strings.Repeat(" ", 25_000)
	for protocol, poll := range map[string]func() *http.Request{
		"native": func() *http.Request { return postRequest(floodWorkers+"/claims", `{"wait":20}`+padding) },
		"SQS": func() *http.Request {
			return sqsRequest("ReceiveMessage", `{"QueueUrl":"/000000000000/flood","WaitTimeSeconds":20}`+padding)
		},
	} {
		faketime.Test(t, func(t *testing.T) {
			a := newFloodedAPI(t, 0)
			polls := a.startAll(30, poll)
			wantEqual(t, protocol+" send", a.statusOf(sendRequest(protocol, "quiet", 25_000)), http.StatusOK)
			wantEqual(t, protocol+" polls", polls(), map[int]int{http.StatusOK: 30})
		})
	}
}

// A body of unknown length reserves the maximum of its pool while it is read, and then keeps only its length.
func TestBodiesOfUnknownLengthKeepOnlyWhatTheyUse(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var read atomic.Int64
		defer newFloodedAPI(t, time.Second).startAll(30, func() *http.Request {
			r := sendRequest("native", "flood", 10_000)
			end := &watchedBody{ReadCloser: http.NoBody, onRead: func() { read.Add(1) }}
			r.Body, r.ContentLength = io.NopCloser(io.MultiReader(r.Body, end)), -1
			return r
		})()
		wantEqual(t, "bodies in memory", read.Load(), (smallBudget/8-64<<10)/10_000+1)
	})
}

// Each poll begins when the pools have the buffers of a large request and a large response.
func TestWaitingPollsKeepNoLargeBuffers(t *testing.T) {
	liveHeap := func() int {
		runtime.GC()
		runtime.GC() // empties the pools
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	faketime.Test(t, func(t *testing.T) {
		const polls, size = 20, 200_000
		a := newFloodedAPI(t, 0)
		wantEqual(t, "send", a.statusOf(sendRequest("SQS", "flood", size)), http.StatusOK)
		receive := `{"QueueUrl":"/000000000000/flood","VisibilityTimeout":0}` + strings.Repeat(" ", size)
		wantEqual(t, "the receive that fills the caches", a.statusOf(sqsRequest("ReceiveMessage", receive)), http.StatusOK)
		before := liveHeap()
		var waits []func() map[int]int
		for range polls {
			wantEqual(t, "receive", a.statusOf(sqsRequest("ReceiveMessage", receive)), http.StatusOK)
			waits = append(waits, a.startAll(1, func() *http.Request {
				return sqsRequest("ReceiveMessage", `{"QueueUrl":"/000000000000/quiet","WaitTimeSeconds":20}`)
			}))
		}
		if each := (liveHeap() - before) / polls; each > size/4 {
			t.Errorf("a waiting poll keeps %d bytes", each)
		}
		for _, wait := range waits {
			wantEqual(t, "poll", wait(), map[int]int{http.StatusOK: 1})
		}
	})
}
