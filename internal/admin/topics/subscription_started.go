package topics

import (
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// recordStarted keeps a change of settings from restarting the age of the subscription's messages. A seek restarts it.
func recordStarted(old, next *record.Subscription) {
	switch moved := next.ID != old.ID; {
	case moved && old.RecordsStarted():
		next.SetStarted(next.Modified)
	case !moved && !old.RecordsStarted():
		next.SetStarted(old.Started())
	}
}
