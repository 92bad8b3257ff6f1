package stall

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestAnOperationThatReportsNothingTimesOut(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		began := time.Now()
		ctx, end := Watch(t.Context(), time.Minute)
		<-ctx.Done()
		err := ctx.Err()
		end(&err)
		if took := time.Since(began); took != time.Minute || !queue.Is(err, queue.KindUnavailable) || errors.Is(err, context.Canceled) {
			t.Errorf("got %v after %v", err, took)
		}
	})
}

func TestCancellationIsNotATimeout(t *testing.T) {
	parent, cancel := context.WithCancel(t.Context())
	ctx, end := Watch(parent, time.Hour)
	cancel()
	err := ctx.Err()
	end(&err)
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}
