package wire_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// A header that is in neither list works against a server, but fails in a browser on AWS.
func TestEveryHeaderIsListed(t *testing.T) {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	listed, declared := slices.Concat(wire.RequestHeaders(), wire.ResponseHeaders()), 0
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range regexp.MustCompile(`(?m)^(?:const |\t)(Header\w+) += "([^"]+)"`).FindAllSubmatch(source, -1) {
			declared++
			if !slices.Contains(listed, string(match[2])) {
				t.Errorf("%s is neither in RequestHeaders nor in ResponseHeaders", match[1])
			}
		}
	}
	if declared < 10 {
		t.Errorf("only %d headers were found", declared)
	}
}
