package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// An S3 error for a presigned request is classified by its code, not by its status.
func TestStoreErrorsAreClassifiedByCode(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		status int
		// again says that an upload requests a new URL. uncounted says that a message whose body cannot be fetched is
		// released without counting the delivery.
		again, uncounted bool
	}{
		"ExpiredToken":               {400, true, true},
		"AccessDenied":               {403, true, true}, // "Request has expired"
		"RequestTimeout":             {400, true, true},
		"SlowDown":                   {503, true, true},
		"InternalError":              {500, true, true},
		"ConditionalRequestConflict": {409, true, true},
		"BadDigest":                  {400, true, false},
		"IncompleteBody":             {400, true, false},
		"NoSuchKey":                  {404, false, false},
		"EntityTooLarge":             {400, false, false},
		"InvalidArgument":            {400, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				rejection := fault{
					status: row.status, noBody: true,
					text: fmt.Sprintf("<?xml version=\"1.0\"?>\n<Error><Code>%s</Code><Message>what it says</Message><HostId>h</HostId></Error>", name),
				}
				s := newFake(t)
				s.faults = func(verb string, n int) fault {
					if verb == "put" && n == 0 || verb == "get" && n < 5 {
						return rejection
					}
					return fault{}
				}
				_, err := s.client(Options{}).UploadBytes(t.Context(), "orders", []byte("x"))
				if row.again != (err == nil) || err != nil && !strings.Contains(err.Error(), name+": what it says") {
					t.Errorf("upload: %v", err)
				}
				s.fill(1)
				s.byRef = true
				r := consume(t, s, ConsumerOptions{ByReference: true}, func(context.Context, *Received) error { return nil })
				r.until("done", allDone(1))
				if err := r.stop(); err != nil {
					t.Error(err)
				}
				if len(s.releases) > 0 && (s.releases[0].CountDelivery != nil) != row.uncounted {
					t.Errorf("released with %+v", s.releases[0])
				}
				if len(s.releases) == 0 && !row.uncounted {
					t.Error("the body was fetched although the store rejects the request")
				}
			})
		})
	}
}

// The error includes the store's message, and is not retryable.
func TestPersistentStoreRejectionIsNotRetryable(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.faults = func(verb string, _ int) fault {
			if verb == "put" {
				return fault{status: 400, noBody: true, text: "<Error><Code>ExpiredToken</Code></Error>"}
			}
			return fault{}
		}
		_, err := s.client(Options{}).UploadBytes(t.Context(), "orders", []byte("x"))
		api, ok := errors.AsType[*APIError](err)
		if !ok || api.Retryable || api.Code != queue.CodeForbidden || s.count("uploads") != defaultAttempts {
			t.Errorf("got %+v after %d attempts", err, s.count("uploads"))
		}
	})
}
