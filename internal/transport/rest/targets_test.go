package rest_test

import (
	"net/http"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

func TestTriggerTargetsOfATokenWithPrefixes(t *testing.T) {
	listed := rest.Targets{Commands: []string{"resize"}, Functions: []string{"mail"}, Webhooks: []string{"https://Hooks.example"}}
	all := rest.Targets{Commands: []string{"*"}, Functions: []string{"*"}, Webhooks: []string{"*"}}
	for _, c := range []struct {
		trigger            string
		byDefault, ifNamed bool
	}{
		{`{"command":"resize"}`, false, true},
		{`{"command":"mail"}`, false, false},
		{`{"lambda":"mail"}`, false, true},
		{`{"lambda":"mail:other"}`, false, false},
		{`{"lambda":"resize"}`, false, false},
		{`{"webhook":{"url":"https://hooks.example/shop"}}`, true, true},
		{`{"webhook":{"url":"https://hooks.example:8443/shop"}}`, true, false},
		{`{"webhook":{"url":"https://hooks.example.other.example/"}}`, true, false},
		{`{"webhook":{"url":"https://hooks.example@other.example/"}}`, true, false},
	} {
		for name, token := range map[string]struct {
			prefixes []string
			targets  rest.Targets
			allowed  bool
		}{
			"no prefixes": {nil, rest.Targets{}, true}, "no lists": {[]string{"shop."}, rest.Targets{}, c.byDefault},
			"named targets": {[]string{"shop."}, listed, c.ifNamed}, "all targets": {[]string{"shop."}, all, true},
		} {
			a := withToken(t, rest.Token{Rights: []rest.Right{rest.RightAdmin}, Prefixes: token.prefixes, Targets: token.targets})
			a.ok(t, nil, "PUT", "/v1/topics/shop.a", "{}", "Authorization", "Bearer root")
			a.ok(t, nil, "PUT", "/v1/topics/shop.a/subscriptions/s", "{}", "Authorization", "Bearer root")
			want := map[bool]int{true: http.StatusCreated, false: http.StatusForbidden}[token.allowed]
			if got := a.do(t, "PUT", "/v1/topics/shop.a/subscriptions/s/trigger", c.trigger, "Authorization", "Bearer s3cret"); got.StatusCode != want {
				t.Errorf("%s, %s: %d %s", name, c.trigger, got.StatusCode, got.body)
			}
		}
	}
}
