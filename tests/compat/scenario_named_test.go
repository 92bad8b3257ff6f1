package compat

import (
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
)

// namedMessages stores a name whose message was postponed, a freed dedup ID, and the receipts of a replacement and of a send.
func (s *scenario) namedMessages() {
	const (
		topic     = "/v1/topics/reminders"
		postponed = `{"messages":[{"body":"postponed","dedup_id":"postponed","delay":800}]}`
		cancelled = `{"producer":{"id":"p","sequence":1},"messages":[{"body":"cancelled","dedup_id":"cancelled","delay":800}]}`
	)
	s.do("PUT "+topic, `{"dedup_window":604800,"delays":"allowed","max_delay":86400}`)
	s.do("PUT "+topic+"/subscriptions/read", "")

	id := s.doAndRecord("POST "+topic+"/messages", postponed).Results[0].DelayedID
	s.do("PATCH "+topic+"/delayed/"+id, `{"delay":8000}`)
	id = s.doAndRecord("POST "+topic+"/messages", cancelled).Results[0].DelayedID
	s.do("DELETE "+topic+"/delayed/"+id, "")
	for _, body := range []string{"replaced", "replacement"} {
		m := produce.Message{Body: []byte(body), DedupID: "replaced", Delay: 800 * time.Second, HasDelay: true}
		_, err := s.system.Named.Replace(s.t.Context(), "reminders", m, body)
		must(s.t, err)
	}
	s.record(step{Do: "GET " + topic + "/delayed"})
}
