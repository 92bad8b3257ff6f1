package compat

import (
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// forks has a fork of a fork whose first ancestor was truncated and deleted, with links, a rename and a reader group.
func (s *scenario) forks() {
	const at = " /v1/topics/"
	s.do("PUT"+at+"trunk", "")
	for i := range 100 {
		s.do("POST"+at+"trunk/messages", fmt.Sprintf(`{"messages":[{"key":"a","body":"%d"}]}`, i))
	}
	s.do("POST"+at+"trunk/truncate", `{"before":28}`)
	s.do("POST"+at+"trunk/fork", `{"to":"shoot","at":34}`)
	s.do("POST"+at+"shoot/messages", `{"messages":[{"key":"a","body":"its own"}]}`)
	s.again("POST"+at+"shoot/rename", `{"to":"branch","leave_link":true}`)
	s.again("POST"+at+"branch/fork", `{"to":"twig"}`)
	s.do("PUT /v1/links/dangling", `{"target":"trunk"}`)
	s.do("DELETE"+at+"trunk", "")
	s.do("PUT"+at+"twig/subscriptions/read", `{"ordering":"key","max_deliveries":5,"dead_letter_topic":"shoot"}`)
	var joined wire.Assignment
	s.ok(s.t, &joined, "POST"+at+"branch/readers/group/join", `{"member":"m"}`)
	grant := joined.Segments[0]
	s.do("POST"+at+"branch/readers/group/checkpoint", fmt.Sprintf(`{"topic_id":%q,"member":"m","epoch":%d,"positions":[{"segment":%q,"epoch":%d,"offset":30}]}`,
		joined.TopicID, joined.Epoch, grant.Segment, grant.Epoch))
	s.later(call{Do: "GET" + at + "shoot/readers/group"}, call{Do: "GET /v1/links/shoot"}, call{Do: "GET /v1/links/dangling"})
	s.overtakenGroup()
}

// overtakenGroup has a reader group whose checkpoint has passed truncated messages, and which counts them.
func (s *scenario) overtakenGroup() {
	const at = " /v1/topics/overtaken"
	s.do("PUT"+at, "")
	s.do("POST"+at+"/messages", `{"messages":[{"body":"0"},{"body":"1"},{"body":"2"}]}`)
	var joined wire.Assignment
	s.ok(s.t, &joined, "POST"+at+"/readers/group/join", `{"member":"m"}`)
	s.do("POST"+at+"/truncate", `{"before":2}`)
	grant := joined.Segments[0]
	s.do("POST"+at+"/readers/group/leave", fmt.Sprintf(`{"topic_id":%q,"member":"m","epoch":%d,"positions":[{"segment":%q,"epoch":%d,"offset":2}]}`,
		joined.TopicID, joined.Epoch, grant.Segment, grant.Epoch))
	s.later(call{Do: "GET" + at + "/readers/group"})
}

// gates has a fenced topic that is paused, and a purged and sealed one with a delayed message.
func (s *scenario) gates() {
	const fenced, sealed = " /v1/topics/fenced", " /v1/topics/sealed"
	s.do("PUT"+fenced, "")
	s.do("PUT"+fenced+"/subscriptions/read", "")
	s.again("PUT"+fenced+"/fence", `{"token":"writer"}`)
	s.do("POST"+fenced+"/messages", `{"messages":[{"body":"of the writer"}],"fence":"writer"}`)
	s.do("POST"+fenced+"/pause", "")
	s.do("POST"+fenced+"/subscriptions/read/pause", "")
	s.do("PUT"+sealed, `{"default_delay":80000,"max_delay":864000}`)
	s.do("PUT"+sealed+"/subscriptions/read", "")
	s.do("POST"+sealed+"/messages", `{"messages":[{"body":"purged"}]}`)
	s.do("POST"+sealed+"/purge", "")
	s.sleep(time.Minute)
	s.do("POST"+sealed+"/messages", `{"messages":[{"body":"the last"}]}`)
	s.do("POST"+sealed+"/seal", "{}")
	s.later(
		call{Do: "POST" + fenced + "/messages", Body: `{"messages":[{"body":"of another"}]}`},
		call{Do: "POST" + fenced + "/messages", Body: `{"messages":[{"body":"of the same"}],"fence":"writer"}`},
		call{Do: "POST" + fenced + "/resume"}, call{Do: "POST" + fenced + "/subscriptions/read/resume"},
		call{Do: "POST" + sealed + "/messages", Body: `{"messages":[{"body":"too late"}]}`},
	)
}

// triggers has a webhook, which is paused so that nothing is dialled. Setting it without its secret needs the stored one.
func (s *scenario) triggers() {
	const sub = " /v1/topics/triggered/subscriptions/hook"
	const config = `{"batch_size":2,"window":0.5,"concurrency":3,"timeout":4,"max_hops":5,"webhook":{"url":"https://hook.invalid"`
	s.do("PUT /v1/topics/triggered", "")
	s.do("PUT"+sub, "")
	s.do("POST"+sub+"/pause", "")
	s.do("PUT"+sub+"/trigger", config+`,"secret":"whsec_testtesttesttesttesttesttesttest"}}`)
	s.later(call{Do: "GET" + sub + "/trigger"}, call{Do: "PUT" + sub + "/trigger", Body: config + "}}"})
}

// schedules has a topic with a schedule of each kind of timing.
func (s *scenario) schedules() {
	const topic = " /v1/topics/scheduled"
	s.do("PUT"+topic, "")
	s.do("PUT"+topic+"/schedules/cron", `{"cron":"0 9 29 2 *","message":{"key":"k","body_base64":"/w==","headers":{"a":"b"},"ttl":60}}`)
	s.do("PUT"+topic+"/schedules/interval", `{"interval":31000000}`)
	s.later(call{Do: "GET" + topic + "/schedules"})
}
