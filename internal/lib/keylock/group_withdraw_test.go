package keylock_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// Callers 1 to 3 wait for the same batch, and some of them cancel. The batch must run with the context of the first
// caller that remains. That matters most for a lone caller, whose context is not detached from its cancellation.
func TestGroupDropsTheContextOfACallerThatLeaves(t *testing.T) {
	type callerKey struct{}
	for name, tc := range map[string]struct{ leaving, served []int }{
		"the first remains":                     {[]int{2, 3}, []int{1}},
		"the second remains":                    {[]int{1, 3}, []int{2}},
		"the last remains":                      {[]int{1, 2}, []int{3}},
		"the last remains, after reverse order": {[]int{2, 1}, []int{3}},
		"two remain":                            {[]int{1}, []int{2, 3}},
		"none remains":                          {[]int{1, 2, 3}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				g := keylock.NewGroup[string](keylock.GroupOptions[int]{MaxBatch: 10})
				release := make(chan struct{})
				var served []int
				serve := func(ctx context.Context, items []int) {
					if items[0] == 0 { // the batch that the others wait for
						<-release
						return
					}
					served = append(served, items...)
					if owner := ctx.Value(callerKey{}); owner != items[0] || ctx.Err() != nil {
						t.Errorf("%v are served with the context of caller %v, whose error is %v", items, owner, ctx.Err())
					}
				}
				var wg sync.WaitGroup
				var cancels []context.CancelFunc
				for caller := range 4 {
					ctx, cancel := context.WithCancel(context.WithValue(t.Context(), callerKey{}, caller))
					cancels = append(cancels, cancel)
					var want error
					if slices.Contains(tc.leaving, caller) {
						want = context.Canceled
					}
					wg.Go(func() {
						if err := g.Do(ctx, "a", caller, serve); !errors.Is(err, want) {
							t.Errorf("caller %d got %v, want %v", caller, err, want)
						}
					})
					synctest.Wait()
				}
				for _, caller := range tc.leaving {
					cancels[caller]()
					synctest.Wait()
				}
				close(release)
				wg.Wait()
				synctest.Wait()
				if !slices.Equal(served, tc.served) || g.Len() != 0 {
					t.Errorf("served %v and kept %d keys, want %v and none", served, g.Len(), tc.served)
				}
			})
		})
	}
}
