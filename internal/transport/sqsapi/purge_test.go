package sqsapi_test

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// A send gets the room that a purge has made while the purge still waits for the caches of other processes.
func TestPurgeKeepsMessagesThatItMadeRoomFor(t *testing.T) {
	for name, c := range map[string]struct {
		delay       int
		nativeTopic bool
	}{"stored": {}, "delayed": {delay: 30}, "subscription": {nativeTopic: true}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				if c.nativeTopic {
					f.native("PUT", "q", `{}`)
				}
				q := f.create("q")
				f.native("PATCH", "q", `{"max_backlog_bytes":1000}`)
				send := func(body string) bool {
					return f.newProcess().errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": body, "DelaySeconds": c.delay}) == ""
				}
				f.wantEqual(send(strings.Repeat("x", 2000)), true)
				f.wantEqual(send("refused"), false)
				sendOnce := sync.OnceFunc(func() { f.wantEqual(send("admitted"), true) })
				purger := f.process(f.records, rest.Deps{}, func(d *system.Deps) {
					d.Profile.Shared = true
					d.After = func(wait time.Duration) <-chan time.Time {
						sendOnce()
						return time.After(wait)
					}
				})
				f.wantEqual(purger.errorCode("PurgeQueue", fields{"QueueUrl": q}), "")
				time.Sleep(time.Minute)
				f.wantEqual(bodies(f.drain(q)), "admitted")
			})
		})
	}
}
