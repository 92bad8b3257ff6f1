package app

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/config/units"
)

func TestConfigure(t *testing.T) {
	env := map[string]string{EnvEndpoint: "http://from.env:1/", EnvToken: " secret\n"}
	lookup := func(name string) (string, bool) { v, ok := env[name]; return v, ok }
	g := Globals{Output: OutputJSON, Timeout: units.NewDuration(time.Second)}
	c, err := Configure(g, lookup)
	if err != nil || c != (Config{Endpoint: "http://from.env:1", Auth: AuthToken, Token: "secret", JSON: true, Timeout: time.Second}) {
		t.Errorf("got %+v, %v, want the settings from the environment", c, err)
	}
	g.Endpoint = "http://from.flag:2"
	if c, err := Configure(g, lookup); err != nil || c.Endpoint != g.Endpoint {
		t.Errorf("got %+v, %v, want the flag to override the variable", c, err)
	}
	env[EnvToken] = "two words"
	if _, err := Configure(g, lookup); err == nil || strings.Contains(err.Error(), "two words") {
		t.Errorf("got %v, want an error that does not contain the token", err)
	}
}
