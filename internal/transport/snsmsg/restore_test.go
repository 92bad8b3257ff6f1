package snsmsg

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestRestoreTokenFitsOneTopicAndKeyUntilItExpires(t *testing.T) {
	signer, other := new(Signer), &Signer{tokenKey: [32]byte{1}}
	sub := record.SNSSubscription{Protocol: "https", Endpoint: "https://user:secret@a.invalid", FilterPolicy: `{"a":["<"]}`}
	token := signer.RestoreToken("topic", sub, 1000)
	if got, ok := signer.OpenRestoreToken("topic", token, 999); !ok || got != sub || !IsRestoreToken(token) {
		t.Errorf("got %+v, %t, want %+v", got, ok, sub)
	}
	for name, c := range map[string]struct {
		signer *Signer
		topic  queue.TopicID
		token  string
		now    queue.Millis
	}{
		"expired":            {signer, "topic", token, 1000},
		"another topic":      {signer, "other", token, 999},
		"another deployment": {other, "topic", token, 999},
		"truncated":          {signer, "topic", token[:len(token)-4], 999},
	} {
		if _, ok := c.signer.OpenRestoreToken(c.topic, c.token, c.now); ok {
			t.Errorf("%s: the token was accepted", name)
		}
	}
}

func FuzzOpenRestoreToken(f *testing.F) {
	f.Add(restorePrefix)
	f.Add(restorePrefix + "AAAA=")
	f.Add(new(Signer).RestoreToken("other", record.SNSSubscription{}, 1))
	f.Fuzz(func(t *testing.T, token string) {
		if _, ok := new(Signer).OpenRestoreToken("topic", token, 0); ok {
			t.Errorf("%q was accepted", token)
		}
	})
}
