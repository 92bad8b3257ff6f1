package cluster_test

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/background/cluster"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestIdleServersAgreeOnOwners(t *testing.T) {
	for name, c := range map[string]struct {
		pause, within int
		rollCalls     bool
	}{
		"started together":          {0, 3, false},
		"started one after another": {3, 3, false},
		"joined later":              {25, 2, true},
		"joined later, no signals":  {25, 23, false},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 0, 0, func(_ *testing.T, f *fixture) {
				f.rollCalls = c.rollCalls
				for range 3 {
					f.run(c.pause)
					f.add(nil)
				}
				f.run(c.within)
				f.quietOwners(3)
				f.run(30)
				f.WantOps("an idle minute", "get 9, put server 9, query peer secret 9", func() { f.run(60) })
				f.quietOwners(3)
			})
		})
	}
}

func TestStoreCallsOfASingleServer(t *testing.T) {
	withCluster(t, 1, 0, func(_ *testing.T, f *fixture) {
		f.WantOps("an idle minute", "get 3, put server 3, query peer secret 3", func() { f.run(60) })
	})
	withCluster(t, 1, 1, func(_ *testing.T, f *fixture) {
		f.WantOps("a busy minute", "get 3, put server 3, query peer secret 21", func() { f.run(60) })
	})
}

// Each server stops in turn, so one of them is the coordinator.
func TestStoppedServerLosesItsTopics(t *testing.T) {
	for i := range 3 {
		for _, killed := range []bool{false, true} {
			withCluster(t, 3, 6, func(t *testing.T, f *fixture) {
				stopped, before := f.servers[i], f.quietOwners(3)
				if !killed {
					f.Must(stopped.Leave(t.Context()))
					f.WantOps("a tick after leaving", "", func() { f.Must(stopped.Tick(t.Context())) })
				}
				f.kill(stopped)
				if killed {
					f.run(2)
				}
				f.busyOwners()
				for topic, owner := range f.quietOwners(2) {
					if before[topic] != stopped && before[topic] != owner {
						t.Fatal("a topic has moved between the remaining servers")
					}
				}
				f.run(50)
				f.wantShares(3, 3)
				f.wantUnregistered(stopped)
				if warned := f.servers[0].logged("unreachable") > 0; warned != killed {
					t.Errorf("warned: %t, killed: %t", warned, killed)
				}
			})
		}
	}
}

func (f *fixture) wantUnregistered(s *server) {
	f.t.Helper()
	if _, err := f.Records.Get(f.t.Context(), record.ServerKey(s.ID())); !queue.Is(err, queue.KindNotFound) {
		f.t.Errorf("reading the registration returned %v, want NotFound", err)
	}
}

func TestIdleServersNoticeACrash(t *testing.T) {
	for i := range 3 {
		withCluster(t, 3, 0, func(_ *testing.T, f *fixture) {
			f.kill(f.servers[i])
			f.run(3)
			f.quietOwners(2)
		})
	}
}

func TestReplacedRegistrationIsRemovedWithoutAWait(t *testing.T) {
	withCluster(t, 1, 0, func(_ *testing.T, f *fixture) {
		previous := f.servers[0]
		f.kill(previous)
		f.wantListed(f.add(func(d *cluster.Deps) { d.Replaces = previous.ID() }))
		f.wantUnregistered(previous)
	})
}

func TestServersThatCannotOwn(t *testing.T) {
	withCluster(t, 1, 4, func(t *testing.T, f *fixture) {
		f.add(func(d *cluster.Deps) { d.Address = "" })
		unreachable := f.add(nil)
		unreachable.refuses.Store(true)
		disabled := f.add(func(d *cluster.Deps) { d.Disabled = true })
		f.run(15)
		if !f.wantListed(f.servers[0])[unreachable.ID()].Failing || disabled.SoleOwner(f.topics[0].Topic) != "" {
			t.Error("the unreachable server is not marked, or the disabled one knows an owner")
		}
		f.servers = f.others(disabled)
		f.wantShares(4, 0, 0)
		f.quietOwners(1)
		unreachable.refuses.Store(false)
		f.run(30)
		f.wantShares(2, 0, 2)
	})
}

func TestServerWithoutItsStoreLosesItsTopics(t *testing.T) {
	withCluster(t, 3, 1, func(_ *testing.T, f *fixture) {
		all, owner := f.servers, f.owner()
		owner.storeFails.Store(true)
		owner.RequestHeartbeat()
		f.servers = f.others(owner)
		f.run(3)
		f.owner()
		f.quietOwners(2)
		owner.storeFails.Store(false)
		f.servers = all
		f.run(3)
		f.quietOwners(3)
	})
}

func TestTimeoutEndsAllCalls(t *testing.T) {
	withCluster(t, 2, 1, func(t *testing.T, f *fixture) {
		owner := f.owner()
		other := f.others(owner)[0]
		owner.callMillis.Store(5000)
		start := time.Now()
		call := func() {
			_, err := other.Call(t.Context(), owner.ID(), ownership.MethodAppend, nil, 0)
			if got := time.Since(start); err == nil || got != time.Second {
				t.Errorf("a call ended at %s with the error %v, want a failure at 1s", got, err)
			}
		}
		go call()
		time.Sleep(time.Second / 2)
		call()
		call()
		synctest.Wait()
		if other.Owner(f.topics[0].Topic) != "" {
			t.Error("the server still forwards")
		}
		owner.callMillis.Store(0)
		f.run(4)
		f.quietOwners(2)
	})
}

func TestLongPollsAreLimitedAndEndWhenTheOwnerFreezes(t *testing.T) {
	withCluster(t, 3, 0, func(t *testing.T, f *fixture) {
		caller, owner := f.servers[1], f.servers[2]
		var ended atomic.Int64
		for range 60 {
			go func() {
				_, _ = caller.Call(t.Context(), owner.ID(), ownership.MethodClaim, nil, time.Minute)
				ended.Add(1)
			}()
			synctest.Wait()
		}
		f.run(30)
		if got := ended.Load(); got != 10 {
			t.Errorf("%d polls have ended at a healthy owner, want the 10 beyond the limit", got)
		}
		owner.frozen.Store(true)
		f.run(2)
		if got := ended.Load(); got != 60 {
			t.Errorf("%d of 60 polls have ended", got)
		}
	})
}

func TestRefusalsCountButCancellationsDoNot(t *testing.T) {
	withCluster(t, 2, 1, func(t *testing.T, f *fixture) {
		owner := f.owner()
		other := f.others(owner)[0]
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		for range 5 {
			_, _ = other.Call(canceled, owner.ID(), ownership.MethodAppend, nil, 0)
		}
		for _, refuses := range []bool{true, true, false, true, true, true} {
			f.owner()
			owner.refuses.Store(refuses)
			_, _ = other.Call(t.Context(), owner.ID(), ownership.MethodAppend, nil, 0)
		}
		if other.Owner(f.topics[0].Topic) != "" {
			t.Error("the server still forwards")
		}
	})
}

func TestCopyOfTheStoreDoesNotReachTheOriginal(t *testing.T) {
	withCluster(t, 2, 2, func(t *testing.T, f *fixture) {
		copied := newFixture(t)
		copied.IDs, copied.topics, copied.rollCalls = f.IDs, f.topics, true
		for _, item := range f.QueryAll(record.ClusterPK) {
			copied.PutRecord(item.Record)
		}
		copied.wantListed(copied.add(nil))
		copied.run(60)
		if sent := copied.sent.Load(); sent != 0 {
			t.Errorf("the copy made %d calls", sent)
		}
	})
}

func TestNewerFormatIsReportedAtTheNextHeartbeat(t *testing.T) {
	withCluster(t, 0, 0, func(t *testing.T, f *fixture) {
		var reported atomic.Bool
		f.add(func(d *cluster.Deps) { d.OnNewerFormat = func(error) { reported.Store(true) } })
		f.run(30)
		if err := storeformat.RequireSupport(t.Context(), f.Records, f.Now()); err != nil || reported.Load() {
			t.Fatalf("got %v and the report %t, want a server that reads the current format", err, reported.Load())
		}
		f.PutRecord(&record.Format{Number: storeformat.Reads + 1})
		f.run(20)
		if !reported.Load() {
			t.Error("the newer format was not reported")
		}
		f.WantOps("a tick on the newer format", "get format 1, query peer secret 1", func() { f.run(1) })
	})
}

func TestClusterRecoversFromEachFailedStoreCall(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		withCluster(t, 0, 2, func(t *testing.T, f *fixture) {
			for range 2 {
				records, _ := f.Faulty(plan)
				f.add(func(d *cluster.Deps) { d.Meta = records })
			}
			f.run(2)
			plan.Heal()
			f.run(20)
			f.wantShares(1, 1)
			if secret := f.servers[0].Secret(); len(secret) != 32 || !bytes.Equal(secret, f.servers[1].Secret()) {
				t.Error("the servers do not share a secret of 32 bytes")
			}
		})
	})
}
