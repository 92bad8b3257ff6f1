package setting

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/spillway-mq/spillway/internal/config/exit"
)

// maxTokenBytes is API Gateway's limit for the total size of a request's headers.
const maxTokenBytes = 10240

// ReadToken reads a file that contains only a token, with optional white space around it.
func ReadToken(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", fmt.Errorf("--token-file: %w", err)
	}
	defer f.Close() //nolint:errcheck // it was only read

	// Windows editors and shells write a byte order mark, and some write UTF-16.
	text, err := io.ReadAll(io.LimitReader(transform.NewReader(f, unicode.BOMOverride(transform.Nop)), maxTokenBytes+1))
	if err != nil {
		return "", fmt.Errorf("--token-file: %w", err)
	}
	token, err := ParseToken(string(text))
	if err != nil {
		return "", exit.Usagef("--token-file: %s: %w", path, err)
	}
	return token, nil
}

// ParseToken returns the token in text without the white space around it, or an error if it is not valid.
func ParseToken(text string) (string, error) {
	token := strings.TrimSpace(text)
	switch {
	case token == "":
		return "", errors.New("contains no token")
	case len(text) > maxTokenBytes:
		return "", fmt.Errorf("is longer than %d bytes", maxTokenBytes)
	}
	for _, c := range []byte(token) {
		if c <= ' ' || c > '~' {
			return "", errors.New("a token must be one line of printable ASCII without spaces")
		}
	}
	return token, nil
}
