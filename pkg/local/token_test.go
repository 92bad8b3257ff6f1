package local_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
)

// A token that was read from a file ends in a newline, on the server as well as on the client.
func TestTokensFromFiles(t *testing.T) {
	t.Parallel()
	rights := []local.Right{local.RightAdmin}
	s := start(t, local.Options{Token: "admin\n", Tokens: []local.Token{
		{Name: "shop", Secret: "shop\r\n", Rights: rights}, {Name: "blank", Secret: "\n", Rights: rights},
	}})
	for token, want := range map[string]struct{ accepted, reportedMissing bool }{
		"admin":   {accepted: true},
		"admin\n": {accepted: true},
		"shop\n":  {accepted: true},
		"wrong\n": {},
		"\n":      {reportedMissing: true},
		"":        {reportedMissing: true},
	} {
		c, err := client.New(s.URL(), client.Options{Token: token})
		if err != nil {
			t.Fatal(err)
		}
		_, err = c.Identity(t.Context())
		c.Close()
		switch {
		case want.accepted && err == nil:
		case want.accepted || !errors.Is(err, client.ErrUnauthorized):
			t.Errorf("token %q: got %v, want accepted to be %v", token, err, want.accepted)
		case strings.Contains(err.Error(), "no credentials: set Options.Token") != want.reportedMissing:
			t.Errorf("token %q: got %v, want a report of missing credentials to be %v", token, err, want.reportedMissing)
		}
	}
}
