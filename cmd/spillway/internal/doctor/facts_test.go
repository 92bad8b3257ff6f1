package doctor

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
)

func TestOneLineNamesNoOptionOfTheSDK(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) }))
	defer server.Close()
	c, err := client.New(server.URL, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Identity(t.Context()); err == nil || !strings.HasSuffix(OneLine(err), "; the client has no credentials") {
		t.Errorf("OneLine(%v) does not end by saying that the client has no credentials", err)
	}
}
