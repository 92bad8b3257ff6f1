package server_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// fault handles a request in place of a server's API.
type fault func(api http.Handler, w http.ResponseWriter, r *http.Request)

// loseResponse applies the request, and then breaks the connection.
func loseResponse(api http.Handler, _ http.ResponseWriter, r *http.Request) {
	api.ServeHTTP(httptest.NewRecorder(), r)
	panic(http.ErrAbortHandler)
}

func breakConnection(http.Handler, http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

// process is a server that can be given a fault.
type process struct {
	*server.Server
	// client reaches a server on an in-memory network. It is nil for a server on a socket.
	client *http.Client
	fault  atomic.Pointer[fault]
	// cutOff makes the server's writes to the metadata store fail.
	cutOff atomic.Bool
}

func (p *process) beforeWrite(context.Context, meta.Write) error {
	if p.cutOff.Load() {
		return &queue.Error{Op: "write", Kind: queue.KindUnavailable}
	}
	return nil
}

func (p *process) fail(f fault) { p.fault.Store(&f) }

// startDeployment starts n servers on one pair of stores, which has the topic t and its subscription s.
func startDeployment(t *testing.T, name string, n int) []*process {
	t.Helper()
	return startDeploymentOn(t, nil, name, n)
}

// startDeploymentOn is startDeployment on an in-memory network, or on sockets if that is nil.
func startDeploymentOn(t *testing.T, memory *network, name string, n int) []*process {
	t.Helper()
	records, signer := memmeta.New(t), signedurl.NewSigner([signedurl.KeyBytes]byte{})
	o := server.Options{
		Blob: memblob.New(t, time.Now, memblob.Options{IDs: seed.IDs(t)}), Presigner: signer, Profile: system.PostgreSQL(), Deployment: name,
		Objects: func(objects blob.Store) http.Handler { return signedurl.Handler(objects, signer, time.Now) },
	}
	o.Listen = "127.0.0.1:0"
	all := make([]*process, n)
	for i := range all {
		p := new(process)
		if memory != nil {
			o.Listener, p.client = memory.listen(), memory.client
		}
		o.Meta = meta.Observe(records, meta.Listener{BeforeWrite: p.beforeWrite})
		o.Intercept = func(api http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if f := p.fault.Load(); f != nil {
					(*f)(api, w, r)
					return
				}
				api.ServeHTTP(w, r)
			})
		}
		var err error
		if p.Server, err = server.Start(t.Context(), o); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = p.Close(context.Background()) })
		all[i] = p
		if i == 0 {
			setUpWith(t, cmp.Or(p.client, http.DefaultClient), p.Server)
		}
	}
	return all
}

// connect returns a client that has checked its endpoints and selected the first. A client skips a server whose check
// takes over a second, so on a busy machine that may take several attempts.
func connect(t *testing.T, all ...*process) (c *client.Client) {
	t.Helper()
	wait.For(t, "a client to select the first endpoint", func() bool {
		c = newClient(t, all...)
		selected, err := c.Endpoint(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return selected == all[0].URL()
	})
	return c
}

func newClient(t *testing.T, all ...*process) *client.Client {
	t.Helper()
	var urls []string
	for _, p := range all {
		urls = append(urls, p.URL())
	}
	c, err := client.New(strings.Join(urls, ","), client.Options{
		HTTPClient: all[0].client, Retry: client.RetryPolicy{MinDelay: time.Millisecond}, Random: seed.Source(t),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func produceOne(t *testing.T, c *client.Client) error {
	_, err := c.Produce(t.Context(), "t", []client.Message{{Body: []byte("x")}}, client.Guard{})
	return err
}

func wantStored(t *testing.T, p *process, want int) {
	t.Helper()
	page, err := connect(t, p).Peek(t.Context(), "t", client.PeekOptions{})
	if err != nil || len(page.Messages) != want {
		t.Fatalf("got %+v, %v, want %d stored messages", page, err, want)
	}
}

func TestFailoverOfAProducerStoresNothingTwice(t *testing.T) {
	all := startDeployment(t, "shop", 2)
	producer, err := client.NewProducer(connect(t, all...), "t", client.ProducerOptions{})
	if err != nil {
		t.Fatal(err)
	}
	// Only the first response is lost, so that a producer that stays at this server does not retry for minutes.
	var attempts atomic.Int32
	all[0].fail(func(api http.Handler, w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && attempts.Add(1) == 1 {
			loseResponse(api, w, r)
		}
		api.ServeHTTP(w, r)
	})
	ctx := wait.Context(t)
	_, err = producer.SendSync(ctx, client.Message{Body: []byte("x")})
	if err = errors.Join(err, producer.Close(ctx)); err != nil {
		t.Fatal(err)
	}
	if n := attempts.Load(); n != 1 {
		t.Fatalf("the first server received %d attempts, want 1: the retry must go to the second server", n)
	}
	wantStored(t, all[1], 1)
}

func TestFailoverRepeatsAnUnguardedProduceOnlyIfItWasNotSent(t *testing.T) {
	all := startDeployment(t, "shop", 3)
	c := connect(t, all...)
	all[0].fail(loseResponse)
	if err := produceOne(t, c); !errors.Is(err, client.ErrOutcomeUnknown) {
		t.Fatalf("got %v, want an unknown outcome", err)
	}
	wantStored(t, all[2], 1)
	if err := all[1].Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.Close() // until net/http has seen an idle connection end, it would send the request there, with an unknown outcome
	if err := produceOne(t, c); err != nil {
		t.Fatal(err)
	}
	wantStored(t, all[2], 2)
}

func TestFailoverLeavesAServerThatIsCutOffFromItsStorage(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		all := startDeploymentOn(t, newNetwork(t), "shop", 3)
		c, ctx := connect(t, all...), t.Context()
		wantAt := func(p *process, err error) {
			t.Helper()
			if at, _ := c.Endpoint(ctx); at != p.URL() || !errors.Is(err, client.ErrUnavailable) {
				t.Fatalf("the client is at %s after %v, want %s after unavailable", at, err, p.URL())
			}
		}
		succeeds(t)(nil, produceOne(t, c))
		all[0].cutOff.Store(true)
		results, err := c.Produce(ctx, "t", []client.Message{{}}, client.Guard{})
		succeeds(t)(results, err)
		wantAt(all[1], results[0].Err)

		claimed, err := c.Claim(ctx, "t", "s", client.ClaimOptions{})
		succeeds(t)(claimed, err)
		all[1].cutOff.Store(true)
		acks, err := c.Ack(ctx, "t", "s", []client.Receipt{claimed[0].Receipt})
		succeeds(t)(acks, err)
		wantAt(all[2], acks[0])
	})
}

func TestFailoverOfALongPoll(t *testing.T) {
	all := startDeployment(t, "shop", 2)
	c, other := connect(t, all...), connect(t, all[1])
	all[0].fail(func(http.Handler, http.ResponseWriter, *http.Request) {
		if err := produceOne(t, other); err != nil {
			t.Error(err)
		}
		panic(http.ErrAbortHandler)
	})
	if got, err := c.Claim(t.Context(), "t", "s", client.ClaimOptions{Wait: queue.MaxWait}); err != nil || len(got) != 1 {
		t.Errorf("got %v, %v, want one message", got, err)
	}
}

// A presigned URL names the server that signed it, which may be gone by the time that the URL is used.
func TestFailoverOfPresignedURLs(t *testing.T) {
	all, body := startDeployment(t, "shop", 3), bytes.Repeat([]byte("large"), 100_000)
	c := connect(t, all...)
	all[0].fail(func(api http.Handler, w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			_, _ = io.CopyN(io.Discard, r.Body, 1000)
			panic(http.ErrAbortHandler)
		}
		api.ServeHTTP(w, r)
	})
	object, err := c.UploadBytes(t.Context(), "t", body)
	if err == nil {
		_, err = c.Reference(t.Context(), "t", []client.Reference{{Object: object}}, client.Guard{})
	}
	if err != nil {
		t.Fatal(err)
	}
	claimed, err := c.Claim(t.Context(), "t", "s", client.ClaimOptions{ByReference: true})
	if err != nil || len(claimed) != 1 || !claimed[0].ByReference() {
		t.Fatalf("got %v, %v, want one message by reference", claimed, err)
	}
	all[1].fail(breakConnection)
	if got, err := claimed[0].Bytes(t.Context()); err != nil || !bytes.Equal(got, body) {
		t.Errorf("got %d bytes, %v, want the body", len(got), err)
	}
}

func TestFailoverRefusesAnotherDeployment(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		memory := newNetwork(t)
		ours, theirs := startDeploymentOn(t, memory, "shop", 1)[0], startDeploymentOn(t, memory, "bank", 1)[0]
		wantRefused := func(c *client.Client) {
			t.Helper()
			err := produceOne(t, c)
			if !errors.Is(err, client.ErrWrongDeployment) || queue.Retryable(err) ||
				!strings.Contains(err.Error(), ours.URL()+" and "+theirs.URL()) {
				t.Errorf("got %v, want wrong_deployment with both addresses", err)
			}
		}
		var concurrent sync.WaitGroup
		for c, i := newClient(t, ours, theirs), 0; i < 3; i++ {
			concurrent.Go(func() { wantRefused(c) })
		}
		concurrent.Wait()
		wantStored(t, ours, 0)

		// The other server is away at first, and ours later.
		theirs.fail(breakConnection)
		c := connect(t, ours, theirs)
		theirs.fault.Store(nil)
		ours.fail(loseResponse)
		if _, err := c.GetTopic(t.Context(), "t"); !errors.Is(err, client.ErrWrongDeployment) {
			t.Errorf("got %v, want wrong_deployment", err)
		}
		ours.fault.Store(nil)
		if produceOne(t, c) != nil {
			t.Error("the client has not returned to its own deployment")
		}
		if err := ours.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		wantRefused(c)
		wantStored(t, theirs, 0)
	})
}
