package doctor_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// The scripts of cmd/spillway cover the servers that a test can start. These need other addresses, or a proxy.
func TestTransportOfServer(t *testing.T) {
	t.Parallel()
	const local, backend, public = "http://127.0.0.1:8080", "http://10.0.0.5:8080", "https://queue.example.com"
	denied := trouble[wire.Setup](doctor.Denied, "")
	for name, c := range map[string]struct {
		endpoint string
		setup    doctor.Fact[wire.Setup]
		tls, url doctor.Status
	}{
		"all addresses, called locally": {local, fact(wire.Setup{BaseURL: local}), doctor.Warn, doctor.OK},
		"plain HTTP":                    {backend, fact(wire.Setup{BaseURL: backend}), doctor.Warn, doctor.OK},
		"own certificate":               {public + ":443/", fact(wire.Setup{TLS: true, BaseURL: public}), doctor.OK, doctor.OK},
		"past the proxy":                {backend, fact(wire.Setup{PublicURL: public, BaseURL: public}), doctor.OK, doctor.OK},
		"unknown proxy":                 {public, fact(wire.Setup{BaseURL: "http://queue.example.com"}), doctor.OK, doctor.Warn},
		"unknown path prefix":           {public + "/mq", fact(wire.Setup{BaseURL: public}), doctor.OK, doctor.Warn},
		"unknown setup, called locally": {local, denied, doctor.Unknown, doctor.Unknown},
		"unknown setup with plain HTTP": {backend, denied, doctor.Warn, doctor.Unknown},
		"unknown setup with TLS":        {public, denied, doctor.OK, doctor.Unknown},
	} {
		got := map[string]doctor.Status{}
		for _, f := range doctor.ExamineServer(&doctor.Checklist{Endpoint: c.endpoint, Setup: c.setup}) {
			got[f.Check] = f.Status
		}
		if got["server.tls"] != c.tls || got["server.url"] != c.url {
			t.Errorf("%s: got %v, want server.tls %s and server.url %s", name, got, c.tls, c.url)
		}
	}
}

func TestIncompleteCheckOfTopicsIsNeverOK(t *testing.T) {
	t.Parallel()
	for text, check := range map[string]wire.TopicCheck{
		"first 400 topics":  {Checked: 400, TimedOut: true},
		"caller may see":    {Checked: 1, Scoped: true},
		"2 of the 7 topics": {Checked: 7, Unreadable: 2},
	} {
		list := doctor.ExamineTopics(fact(check))
		wrong := func(f doctor.Finding) bool {
			return f.Status != doctor.Unknown || !strings.Contains(f.Message, text) || f.Fix == ""
		}
		if len(list) == 0 || slices.ContainsFunc(list, wrong) {
			t.Errorf("findings = %+v, want only unknown ones with %q and a fix", list, text)
		}
	}
}
