package compat

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// scoped has each record that stores the prefixes of a token. Their topic is then renamed out of the prefixes, so they are suspended.
func (s *scenario) scoped() {
	const topic, moved = " /v1/topics/tenant.a", " /v1/topics/untenanted"
	open := s.Handler
	token := rest.Token{Name: "tenant", Secret: "tenant", Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"guest.", "tenant."}}
	guarded := rest.New(s.system, rest.Deps{Tokens: []rest.Token{token}})
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Authorization", "Bearer "+token.Secret)
		guarded.ServeHTTP(w, r)
	})
	s.do("PUT"+topic, "")
	s.do("PUT /v1/topics/tenant.dead", "")
	s.do("PUT /v1/links/tenant.link", `{"target":"tenant.a"}`)
	s.do("PUT"+topic+"/subscriptions/hook", `{"max_deliveries":9,"dead_letter_topic":"tenant.dead"}`)
	s.do("PUT"+topic+"/subscriptions/hook/trigger", `{"webhook":{"url":"https://hook.invalid","secret":"whsec_testtesttesttesttesttesttesttest"}}`)
	s.do("PUT"+topic+"/schedules/yearly", `{"interval":31000000}`)
	s.do("POST /v1/topics/tenant.dead/redrive", `{}`)
	must(s.t, s.system.Redrive.Run(s.t.Context()))
	s.Handler = open
	s.do("POST"+topic+"/rename", `{"to":"untenanted"}`)
	s.later(call{Do: "GET /v1/links/tenant.link"}, call{Do: "GET" + moved + "/subscriptions/hook/trigger"},
		call{Do: "GET" + moved + "/schedules"}, call{Do: "GET /v1/topics/tenant.dead/redrive"})
}
