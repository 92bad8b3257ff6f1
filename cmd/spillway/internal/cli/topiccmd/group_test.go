package topiccmd

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestGroupTextMarksExpiredLeases(t *testing.T) {
	text := groupText(&client.ReaderGroup{Members: []wire.GroupMember{{Member: "alive", Lease: 10}, {Member: "dead", Lease: 10, Expired: true}}})
	if !regexp.MustCompile(`dead +0 +10s \(expired\)`).MatchString(text) || strings.Count(text, "expired") != 1 {
		t.Errorf("want only the member dead to be marked:\n%s", text)
	}
}
