package snsapi_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
)

func TestRepeatedSubscribeUpdatesTheLinks(t *testing.T) {
	const old, moved = "127.0.0.1:8080", "moved.test"
	for name, c := range map[string]struct {
		right       rest.Right
		deadLetters string
		declared    bool
		want        string
	}{
		"an admin":                            {right: rest.RightAdmin, want: moved},
		"a consumer":                          {right: rest.RightConsume, want: old},
		"an admin of only some of the queues": {right: rest.RightAdmin, deadLetters: "b-failed", want: old},
		"the configuration file":              {right: rest.RightAdmin, declared: true, want: old},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				topic, policy := f.topic("a-events"), ""
				f.wantEqual(f.serve(formRequest("CreateQueue", "QueueName=a-jobs")).Code, http.StatusOK)
				if c.deadLetters != "" {
					policy = attributes("RedrivePolicy", redriveTo(c.deadLetters))
				}
				f.call("Subscribe", topic, toQueue("a-jobs"), policy)

				repeated := formRequest("Subscribe", topic, toQueue("a-jobs"))
				repeated.Host = moved
				if c.declared {
					repeated = repeated.WithContext(snsapi.Declaring(f.Context(), ""))
				}
				if r := f.withKey(c.right).serve(repeated); r.Code != http.StatusOK {
					f.Fatalf("the repeated Subscribe: %s", r.Body)
				}

				f.dispatch(0)
				f.call("Publish", topic, "Message=hello")
				var envelope struct{ SigningCertURL, UnsubscribeURL string }
				body := f.serve(formRequest("ReceiveMessage", "QueueUrl=/000000000000/a-jobs", "WaitTimeSeconds=20")).text("Body")
				f.wantEqual(json.Unmarshal([]byte(body), &envelope), nil)
				for _, link := range []string{envelope.SigningCertURL, envelope.UnsubscribeURL} {
					if !strings.HasPrefix(link, "http://"+c.want+"/") {
						f.Errorf("got the link %q, want one to %s", link, c.want)
					}
				}
			})
		})
	}
}
