package secrets_test

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/lib/secrets"
)

func maskStream(environ []string, writes ...string) string {
	m := secrets.NewMasker(environ)
	var out []byte
	for _, p := range writes {
		out = append(out, m.Next([]byte(p))...)
	}
	return string(append(out, m.Flush()...))
}

func TestSharedVectors(t *testing.T) {
	t.Parallel()
	var vectors struct {
		Environment map[string]string
		Cases       []struct{ Name, Text, Masked string }
	}
	text, err := os.ReadFile("../../../sdk/testdata/secrets.json")
	if err == nil {
		err = json.Unmarshal(text, &vectors)
	}
	if err != nil || len(vectors.Cases) == 0 {
		t.Fatalf("got %d cases, %v", len(vectors.Cases), err)
	}
	var environ []string
	for name, value := range vectors.Environment {
		environ = append(environ, name+"="+value)
	}
	for _, c := range vectors.Cases {
		t.Run(c.Name, func(t *testing.T) {
			if got := secrets.Mask(environ, c.Text); got != c.Masked {
				t.Errorf("got %q, want %q", got, c.Masked)
			}
			if got := secrets.Mask(environ, c.Masked); got != c.Masked {
				t.Errorf("masked twice: got %q, want %q", got, c.Masked)
			}
			var single []string
			for i := range len(c.Text) {
				single = append(single, c.Text[i:i+1])
				if got := maskStream(environ, c.Text[:i], c.Text[i:]); got != c.Masked {
					t.Errorf("split at %d: got %q, want %q", i, got, c.Masked)
				}
			}
			if got := maskStream(environ, single...); got != c.Masked {
				t.Errorf("byte by byte: got %q, want %q", got, c.Masked)
			}
		})
	}
}

func TestSignatureIsMaskedAtEveryOffsetWithoutAnEnvironment(t *testing.T) {
	t.Parallel()
	for n := range 300 {
		before := strings.Repeat(" ", n) + "X-Amz-Security-Token%3d"
		if got := string(secrets.NewMasker(nil).Next([]byte(before + strings.Repeat("A", 300) + "&a=b"))); got != before+"***&a=b" {
			t.Fatalf("after %d bytes: got %q", n, got)
		}
	}
}
