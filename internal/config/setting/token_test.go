package setting

import (
	"os"
	"path/filepath"
	"testing"
)

func TestTokenFileEncodings(t *testing.T) {
	for name, text := range map[string]string{
		"CRLF": "ab\r\n", "BOM": "\ufeffab\r\n", "UTF-16LE": "\xff\xfea\x00b\x00\r\x00\n\x00", "UTF-16BE": "\xfe\xff\x00a\x00b", "short": "ab",
	} {
		path := filepath.Join(t.TempDir(), "token")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := ReadToken(path); got != "ab" {
			t.Errorf("%s: got %q, %v, want \"ab\"", name, got, err)
		}
	}
}
