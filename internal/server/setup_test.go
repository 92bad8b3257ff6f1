package server

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestSetupDescribesAccess(t *testing.T) {
	admin := []rest.Right{rest.RightAdmin}
	for name, c := range map[string]struct {
		access Access
		want   wire.Setup
	}{
		"loopback":      {Access{Listen: "localhost:8080"}, wire.Setup{Loopback: true}},
		"all addresses": {Access{Listen: ":8080", Tokens: []rest.Token{{Rights: admin}}}, wire.Setup{}},
		"tenant's key":  {Access{Listen: ":8080", Keys: sqsauth.Keys{"id": {Rights: admin, Prefixes: []string{"shop."}}}}, wire.Setup{LimitedCredentials: true}},
	} {
		o := Options{Config: Config{Access: c.access}}
		if got := o.setup(); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
