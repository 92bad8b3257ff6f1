//go:build localstack

package localstack

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// checkedConfiguration shows that `serve --aws --check` compares a file with the table, and changes nothing.
func checkedConfiguration(t *testing.T, p *program, d *deployment) {
	d.topic(t, "checked", object{}, object{})
	check := func(code int, content string) string {
		t.Helper()
		file := filepath.Join(t.TempDir(), "spillway.yaml")
		if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		_, stderr := p.run(t, code, "", "serve", "--check", "--config", file, "--aws", "--table", d.TableName, "--bucket", d.BucketName)
		return stderr
	}
	if got := check(0, "topics:\n  checked:\n  checked-new:\n"); !strings.Contains(got, "creates topic checked-new") {
		t.Errorf("a file with a new topic: %s", got)
	}
	if a := d.call(t, "GET", "/v1/topics/checked-new", nil); a.code() != "topic_not_found" {
		t.Errorf("the check created the topic: %v", a)
	}
	if got := check(2, "topics:\n  checked:\n    subscriptions:\n      s: {ordering: key}\n"); !strings.Contains(got, "cannot be changed") {
		t.Errorf("a file that contradicts the table: %s", got)
	}
}
