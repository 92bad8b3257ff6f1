package jobqueue_test

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/named"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

const dedupID = "invoice-1"

func invoice(key string, delay time.Duration) produce.Message {
	return produce.Message{Key: []byte(key), Body: []byte(key), DedupID: dedupID, Delay: delay, HasDelay: delay > 0}
}

func (f *fixture) invoice(key string, delay time.Duration) string {
	f.t.Helper()
	return f.send(invoice(key, delay))[0]
}

// wantNewJob sends a job, and expects that it is no duplicate and takes the ID.
func (f *fixture) wantNewJob(key string, earlier ...string) string {
	f.t.Helper()
	id := f.invoice(key, 0)
	f.want("jobs that differ from the new one", without(earlier, []string{id}), earlier)
	f.want("a repeat", f.invoice(key, 0), id)
	return id
}

func (f *fixture) promote(after time.Duration) {
	time.Sleep(after)
	f.Must(delaytest.PromoteAll(f.t.Context(), f.Delay))
}

// beforeFormat12 runs sends that store dedup records for the whole queue, and leaves the queue as an upgrade finds it.
func (f *fixture) beforeFormat12(sends func()) {
	change := func(change func(*record.Topic)) {
		f.Catalog.InvalidateAll()
		topic := *f.Topic(f.name).Topic
		topic.Advisory, topic.Config.Attributes = record.Advisory{}, maps.Clone(topic.Config.Attributes)
		change(&topic)
		f.PutRecord(&topic)
		f.Catalog.InvalidateAll()
	}
	change(func(t *record.Topic) { delete(t.Config.Attributes, "job-queue-part") })
	sends()
	change(func(t *record.Topic) { t.Config.Attributes["job-queue-part"] = "jobs" })
}

// phases has the ways in which a job of the key "alice" gets into a phase.
func phases() map[string]func(*fixture, func(delay time.Duration) string) string {
	type submit = func(time.Duration) string
	return map[string]func(*fixture, submit) string{
		"delayed": func(_ *fixture, submit submit) string { return submit(time.Hour) },
		"queued":  func(_ *fixture, submit submit) string { return submit(0) },
		"promoted": func(f *fixture, submit submit) string {
			id := submit(time.Minute)
			f.promote(2 * time.Minute)
			f.want("stored jobs", f.stored(""), 1)
			return id
		},
		"running": func(f *fixture, submit submit) string {
			id := submit(0)
			f.wantClaim(id)
			return id
		},
		"retrying": func(f *fixture, submit submit) string {
			id := submit(0)
			f.want("release", f.release(consume.ReleaseOptions{}, f.claim(1)[0].Receipt), "ok")
			return id
		},
		"retried after its failure": func(f *fixture, submit submit) string {
			id := submit(0)
			f.want("reject", f.reject(f.claim(1)[0].Receipt), "ok")
			f.Must(f.Redrive.RetryJob(f.t.Context(), f.name, id))
			return id
		},
	}
}

func TestDedupIDBelongsToItsKey(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		alice := f.wantNewJob("alice")
		bob := f.wantNewJob("bob", alice)
		keyless := f.wantNewJob("", alice, bob)
		batch := f.send(invoice("bob", 0), invoice("carol", 0), invoice("carol", 0), invoice("", 0))
		f.want("a batch", batch, []string{bob, batch[1], batch[1], keyless})
		f.want("the jobs", sorted(f.work(10)), sorted([]string{alice, bob, keyless, batch[1]}))
		f.want("the repeat of a finished job", f.invoice("alice", 0), alice)
	})
}

func TestCancelFreesTheDedupID(t *testing.T) {
	for phase, reach := range phases() {
		for _, older := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, before format 12: %t", phase, older), func(t *testing.T) {
				runOnEachProfile(t, settings{}, func(f *fixture) {
					first := reach(f, func(delay time.Duration) (id string) {
						if older {
							f.beforeFormat12(func() { id = f.invoice("alice", delay) })
							return id
						}
						return f.invoice("alice", delay)
					})
					f.want("a repeat", f.invoice("alice", 0), first)
					bob := f.wantNewJob("bob", first)

					f.Must(f.tryCancel(first))
					second := f.wantNewJob("alice", first, bob)
					f.Must(f.tryCancel(first))
					f.want("a repeat after a second cancel", f.invoice("alice", 0), second)
					f.want("the other key", f.invoice("bob", 0), bob)
				})
			})
		}
	}
}

func TestCancelFreesTheDedupIDBeyondTheLookupTime(t *testing.T) {
	runOnEachProfile(t, settings{ResultLookup: new(60.0)}, func(f *fixture) {
		first := f.invoice("alice", 0)
		f.skip(first)
		f.wantClaim()
		index, err := f.Records.Get(f.t.Context(), record.CancelledJobKey(f.workers(), f.messageID(first)))
		f.Must(err)
		lifetime := time.Until(index.Record.(*record.JobIndex).Expires.Time())
		f.want("the lifetime of the cancel's record", lifetime.Round(time.Hour), 24*time.Hour)
		time.Sleep(23 * time.Hour)
		f.wantNewJob("alice", first)
	})
}

func TestRetriedSendDoesNotBringBackACancelledJob(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		send := func(sequence uint64) string {
			sent, err := f.TrySend(produce.Request{
				Topic: f.name, Messages: []produce.Message{invoice("alice", 0)}, Idempotency: produce.Idempotency{ProducerID: "p", Sequence: sequence},
			})
			f.Must(err)
			return sent.Runs[0].ID.String()
		}
		first := send(1)
		f.cancel(first)
		f.want("the retry", send(1), first)
		f.wantClaim(send(2))
	})
}

// Whatever becomes of a cancel, the ID is free exactly if the job is cancelled.
func TestDedupIDAfterAFailedCancel(t *testing.T) {
	eachProfile(t, func(t *testing.T) {
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			run(t, settings{}, func(f *fixture) {
				first := f.invoice("alice", 0)
				_, _ = f.faulty(plan).tryCancel(first)
				cancelled := f.job(first).State == wire.JobCancelled
				f.want("the ID is free", f.invoice("alice", 0) != first, cancelled)
				f.cancel(first)
				second := f.wantNewJob("alice", first)
				f.cancel(first)
				f.wantClaim(f.invoice("alice", 0))
				f.want("the newer job", f.job(second).Phase, wire.PhaseRunning)
			})
		})
	})
}

func TestOlderDedupIDGivesNoJobOfAnotherKey(t *testing.T) {
	for name, c := range map[string]struct {
		neighbors int
		freed     bool
	}{"the ref has the key": {}, "the batch has it": {neighbors: record.MaxKeyHashes}, "the outcome has it": {freed: true}} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, settings{}, func(f *fixture) {
				jobs := []produce.Message{invoice("alice", 0)}
				for i := range c.neighbors {
					jobs = append(jobs, produce.Message{Key: fmt.Append(nil, i), Body: []byte("x")})
				}
				var alice string
				f.beforeFormat12(func() { alice = f.send(jobs...)[0] })
				if c.freed {
					f.work(10)
					f.Must(f.Delay.Purge(f.t.Context(), f.name))
					f.want("stored jobs", f.stored(""), 0)
				}
				f.wantNewJob("", alice, f.wantNewJob("bob", alice))
				f.want("a repeat", f.invoice("alice", 0), alice)
			})
		})
	}
}

func TestUpgradeFailsAtEachStep(t *testing.T) {
	eachProfile(t, func(t *testing.T) {
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			run(t, settings{}, func(f *fixture) {
				var alice string
				f.beforeFormat12(func() { alice = f.invoice("alice", 0) })
				_, _ = f.faulty(plan).TrySend(produce.Request{Topic: f.name, Messages: []produce.Message{invoice("alice", 0), invoice("bob", 0)}})
				f.want("a repeat", f.invoice("alice", 0), alice)
				f.wantClaim(alice, f.wantNewJob("bob", alice))
			})
		})
	})
}

func TestStoreCallsOfASendWithADedupID(t *testing.T) {
	for profile, want := range map[string]struct{ send, repeat, upgraded string }{
		"embedded": {
			"append 1, get all head 1, put dedup 1, put dedup outcome 1, put payload 1, transact 1",
			"get all 1, get all dedup outcome 1, get all head 1",
			"append 1, get all 1, get all head 1, put dedup 1, put dedup outcome 1, put payload 1, transact 1",
		},
		"lambda": {
			"append 1, get all 1, put dedup 1, put dedup outcome 1, put payload 1",
			"get all 1, get all dedup 1, get all dedup outcome 1",
			"append 1, get all 2, put dedup 1, put dedup outcome 1, put payload 1",
		},
	} {
		t.Run("profile="+profile, func(t *testing.T) {
			run(t, settings{}, func(f *fixture) {
				send := func(id string) { f.send(produce.Message{Key: []byte("k"), Body: []byte("x"), DedupID: id}) }
				measure := func(what, ops string) {
					send(what + ", to load the topic")
					f.WantOps(what, ops, func() { send(what) })
				}
				measure("a send", want.send)
				f.WantOps("a repeat", want.repeat, func() { send("a send") })

				f.beforeFormat12(func() { measure("a send before format 12", want.send) })
				send("the send that notes the end of the older IDs")
				measure("a send after the upgrade", want.upgraded)
				time.Sleep(25 * time.Hour)
				measure("a send a window later", want.send)
			})
		})
	}
}

func (f *fixture) cancelNamed(key string) error {
	return f.Named.Cancel(f.t.Context(), f.name, dedupID, []byte(key), "")
}

// wantNamed expects that the name leads to the job of the key owner, for a caller with a key.
func (f *fixture) wantNamed(key, owner string) {
	f.t.Helper()
	msg, err := f.Named.Get(f.t.Context(), f.name, dedupID, []byte(key), nil)
	f.Must(err)
	f.want("the key of the named job", string(msg.Key), owner)
}

func (f *fixture) replaceNamed(key string, replaced bool) {
	f.t.Helper()
	result, err := f.Named.Replace(f.t.Context(), f.name, invoice(key, time.Hour), "")
	f.Must(err)
	f.want("replaced", result.Replaced, replaced)
}

func (f *fixture) wantKeyRequired() {
	f.t.Helper()
	ctx := f.t.Context()
	for _, err := range []error{
		teststore.LastError(f.Named.Get(ctx, f.name, dedupID, nil, nil)), f.cancelNamed(""),
		teststore.LastError(f.Named.Replace(ctx, f.name, invoice("", time.Hour), "")),
	} {
		f.want(fmt.Sprint("a refusal for lack of a key: ", err), named.IsKeyError(err), true)
	}
}

func TestNameBelongsToItsKey(t *testing.T) {
	for _, older := range []bool{false, true} {
		test := func(t *testing.T) {
			start := func(f *fixture) (alice string) {
				if older {
					f.beforeFormat12(func() { alice = f.invoice("alice", time.Hour) })
					return alice
				}
				return f.invoice("alice", time.Hour)
			}
			run(t, settings{}, func(f *fixture) {
				alice := start(f)
				f.invoice("without a delay", 0)
				f.wantNamed("", "alice")
				teststore.WantCode(f.t, f.cancelNamed("bob"), queue.CodeDelayedNotFound)
				f.replaceNamed("bob", false)
				f.wantKeyRequired()
				f.wantNamed("alice", "alice")
				f.wantNamed("bob", "bob")
				f.replaceNamed("bob", true)
				f.Must(f.cancelNamed("bob"))
				f.want("the other job", f.job(alice).Phase, wire.PhaseDelayed)

				f.Must(f.cancelNamed(""))
				f.want("the only job", f.job(alice).State, wire.JobCancelled)
				f.wantNewJob("alice", alice)
			})
			run(t, settings{}, func(f *fixture) {
				alice := start(f)
				f.replaceNamed("alice", true)
				f.want("the replaced job", f.job(alice).State, wire.JobCancelled)
				f.replaceNamed("", true)
				f.wantNamed("", "")
				f.promote(2 * time.Hour)
				f.want("the jobs that run", len(f.work(10)), 1)
			})
			run(t, settings{}, func(f *fixture) {
				start(f)
				f.promote(2 * time.Hour)
				teststore.WantCode(f.t, f.cancelNamed("alice"), queue.CodeAlreadyPromoted)
				teststore.WantCode(f.t, f.cancelNamed(""), queue.CodeAlreadyPromoted)
				teststore.WantCode(f.t, f.cancelNamed("bob"), queue.CodeDelayedNotFound)
			})
		}
		t.Run(fmt.Sprint("before format 12: ", older), func(t *testing.T) { eachProfile(t, test) })
	}
}

func TestLateCancelByNameLeavesOtherKeysAlone(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		f.invoice("alice", time.Minute)
		f.invoice("bob", time.Hour)
		f.promote(2 * time.Minute)
		f.wantKeyRequired()
	})
}

func TestOlderNameOfSeveralKeys(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		var alice, bob string
		f.beforeFormat12(func() {
			alice = f.invoice("alice", 100*time.Hour)
			time.Sleep(25 * time.Hour)
			bob = f.invoice("bob", 100*time.Hour)
		})
		f.wantKeyRequired()
		f.wantNamed("alice", "alice")
		f.Must(f.cancelNamed("alice"))
		f.want("the states", []string{f.job(alice).State, f.job(bob).State}, []string{wire.JobCancelled, wire.JobPending})
		f.wantNamed("", "bob")
		f.want("a repeat", f.invoice("bob", 0), bob)
	})
}

func TestOnlyJobQueuesTakeTheKeyOfAName(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		f.name += ".dead"
		f.want("refused", named.IsKeyError(f.cancelNamed("alice")), true)
	})
}
