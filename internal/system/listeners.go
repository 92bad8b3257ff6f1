package system

import (
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
)

// listeners returns the side effects of a write to the metadata store, in the order in which they run. They apply to
// the writes of every service: producing, promoting, dead-lettering, redriving and management.
func (s *System) listeners(d *Deps, waker *trigger.Waker) []meta.Listener {
	// Log, count and remember the damaged records that any call encounters.
	all := []meta.Listener{s.Damage.Listener()}
	if d.Profile.ActivityIndex {
		// Before an append or a change of a topic, record it in the activity index, so that the background tasks find its work.
		all = append(all, s.Activity.Listener())
	}
	if d.Timers != nil {
		// After a write, note when a delayed message or a topic's pending step becomes due.
		all = append(all, d.Timers.Listener())
	}
	return append(all,
		// After a change of a topic or a name, tell the caches and long polls. After an unknown outcome, tell them repeatedly.
		s.hintListener(d.Relay != nil || d.OnlyProcess),
		// After a write that may make a message claimable, wake the topic's long polls.
		longpoll.Listener(s.Hub, d.Clock),
		// After a job is dead-lettered, wake the requests that wait for its result.
		lookup.Listener(s.Hub),
		// After a change of a topic, a subscription or a name, make the next overview show it.
		s.Overview.Listener(),
		// After an append, or a delayed message that is due soon, wake the dispatchers of the topic's triggers.
		waker.Listener(),
	)
}
