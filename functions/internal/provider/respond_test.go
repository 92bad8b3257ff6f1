package provider_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/config/stacks"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// responseBucket is the bucket behind a ResponseURL. It fails with the given statuses first, where 0 is a network error.
type responseBucket struct {
	failures []int
	bodies   []string
}

func (b *responseBucket) Do(r *http.Request) (*http.Response, error) {
	status := http.StatusOK
	if len(b.failures) > 0 {
		status, b.failures = b.failures[0], b.failures[1:]
	}
	if r.Method != http.MethodPut || r.Header.Get("Content-Type") != "" || r.ContentLength <= 0 {
		status = http.StatusForbidden
	}
	switch body, _ := io.ReadAll(r.Body); status {
	case 0:
		return nil, &url.Error{Op: "Put", URL: r.URL.String(), Err: io.ErrUnexpectedEOF}
	case http.StatusOK:
		b.bodies = append(b.bodies, string(body))
	}
	return &http.Response{StatusCode: status, Body: http.NoBody}, nil
}

// updateEvent has the fields that CloudFormation documents.
const updateEvent = `{"RequestType":"Update","RequestId":"r1","ResponseURL":"https://bucket.test/r?Signature=hunter2",
"StackId":"arn:aws:cloudformation:eu-west-1:111122223333:stack/Shop/1","ResourceType":"Custom::SpillwayDeclarations","ServiceToken":"arn",
"LogicalResourceId":"Topics","PhysicalResourceId":"earlier","ResourceProperties":{"Declarations":[1]},"OldResourceProperties":{}}`

type handler = func(context.Context) (stacks.Result, error)

func serve(t *testing.T, bucket *responseBucket, change func(*stacks.Event), handle handler) error {
	t.Helper()
	var e stacks.Event
	if err := json.Unmarshal([]byte(updateEvent), &e); err != nil {
		t.Fatal(err)
	}
	if change != nil {
		change(&e)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	err := stacks.Responder{Client: bucket, Logger: slog.New(slog.DiscardHandler)}.Serve(ctx, e, handle)
	if ctx.Err() != nil {
		t.Error("Lambda would have stopped the function")
	}
	return err
}

func succeed(context.Context) (stacks.Result, error) { return stacks.Result{}, nil }

func TestEveryPathResponds(t *testing.T) {
	const ids = `"RequestId":"r1","StackId":"arn:aws:cloudformation:eu-west-1:111122223333:stack/Shop/1","LogicalResourceId":"Topics","PhysicalResourceId":"earlier"}`
	faketime.Test(t, func(t *testing.T) {
		released := make(chan struct{})
		defer close(released)
		for want, handle := range map[string]handler{
			`{"Status":"SUCCESS","RequestId"`: succeed,
			`"SUCCESS","Reason":"kept a; kept b"`: func(context.Context) (stacks.Result, error) {
				return stacks.Result{Notices: []string{"kept a", "kept b"}}, nil
			},
			`"FAILED","Reason":"no such topic"`:              func(context.Context) (stacks.Result, error) { return stacks.Result{}, errors.New("no such topic") },
			`"FAILED","Reason":"an internal error`:           func(context.Context) (stacks.Result, error) { panic("bug") },
			`"FAILED","Reason":"the provider ran out of tim`: func(context.Context) (stacks.Result, error) { <-released; return stacks.Result{}, nil },
			`... (the function's log has the rest)"`: func(context.Context) (stacks.Result, error) {
				return stacks.Result{}, errors.New(strings.Repeat("ü<", 4096))
			},
		} {
			bucket := &responseBucket{failures: []int{0, http.StatusServiceUnavailable}}
			if err := serve(t, bucket, nil, handle); err != nil || len(bucket.bodies) != 1 || len(bucket.bodies[0]) > 4096 {
				t.Fatalf("%s: error %v, responses %q", want, err, bucket.bodies)
			}
			contains(t, bucket.bodies[0], want, ids)
		}
	})
}

// The rollback of a failed creation sends a Delete with this ID, so it must not be empty.
func TestFailedCreationHasPhysicalID(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := new(responseBucket)
		err := serve(t, bucket, func(e *stacks.Event) { e.RequestType, e.PhysicalResourceID = "Create", "" },
			func(context.Context) (stacks.Result, error) { return stacks.Result{}, io.EOF })
		contains(t, fmt.Sprint(err, bucket.bodies), `"PhysicalResourceId":"111122223333/Shop/Topics#`)
	})
}

func TestUnsentResponseIsAnErrorWithoutTheURL(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		for want, failures := range map[string][]int{"unexpected EOF": make([]int, 10), "status 403": {http.StatusForbidden}} {
			err := serve(t, &responseBucket{failures: failures}, nil, succeed)
			contains(t, err, want)
			if strings.Contains(fmt.Sprint(err), "hunter2") {
				t.Errorf("the error has the signature: %v", err)
			}
		}
		contains(t, serve(t, new(responseBucket), func(e *stacks.Event) { e.ResponseURL = "" }, succeed), "no valid ResponseURL")
	})
}
