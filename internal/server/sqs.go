package server

import (
	"crypto/rand"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
)

// sqsCallers says who may call the SQS API. It is no way around the tokens of the own API.
func (a Access) sqsCallers() sqsapi.Authenticator {
	switch {
	case len(a.Keys) > 0:
		return func(r *http.Request, body []byte) (*rest.Token, error) { return a.Keys.Verify(r, body, time.Now()) }
	case a.guarded():
		return nil
	}
	return sqsapi.Anyone // on loopback or Insecure, as Check has seen to
}

// closeOwnAPI keeps the own API from being a way around the keys, by a token that nobody has.
func (o *Options) closeOwnAPI() {
	if len(o.Keys) > 0 && !o.guarded() && !o.Insecure {
		o.Token = rand.Text()
		o.Logger.Info("only SQS clients can call: beside --aws-keys, the own API and /metrics need a token (--token-file)")
	}
}
