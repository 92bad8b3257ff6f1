// Package secrets masks credentials in the text of a failure: those of an environment, and the signatures of presigned URLs.
//
// Mask a text before cutting it to length, because the rest of a credential could not be recognized afterwards. The other SDKs
// follow the same rules, and share the test vectors in sdk/testdata/secrets.json.
//
// The Go SDK imports this package, so it must use only the standard library.
package secrets

import (
	"bytes"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

const (
	maskText = "***"
	// minSecretBytes spares values such as "1", which would hide much and protect nothing.
	minSecretBytes = 4
	// longestSignedName is the length of the longest text that signedName matches.
	longestSignedName = len("x-amz-security-token%3D")
)

var (
	// credentialName matches the names of variables, in upper case, that suggest a credential.
	credentialName = regexp.MustCompile(`TOKEN|SECRET|PASSW|PASSPHRASE|CREDENTIAL|(API|ACCESS|PRIVATE)KEY|CONNECTION_?STRING|_PWD(_|$)|` +
		`(^|_)(KEYS?|PASS|AUTH|AUTHORIZATION|BEARER|JWT|COOKIE|DSN|PAT)\d*(_|$)`)
	// locationName matches those that only say where a credential is.
	locationName = regexp.MustCompile(`_(FILE|PATH|DIR|SOCK)$`)
	// urlPassword also matches where url.Parse gives up, as with a list of hosts.
	urlPassword = regexp.MustCompile(`://[^:/?#\s]*:([^/?#\s]+)@`)
	// signedName matches the end of a text that continues with a value by which a presigned URL works.
	signedName = regexp.MustCompile(`(?i)(signature|x-amz-credential|x-amz-security-token)(=|%3D)$`)
)

// Mask returns text without credentials. environ has the form of os.Environ.
func Mask(environ []string, text string) string {
	if text == "" {
		return ""
	}
	m := NewMasker(environ)
	var masked []byte
	for chunk := range slices.Chunk([]byte(text), 32<<10) { // a Masker needs several times the memory of what it is given
		masked = append(masked, m.Next(chunk)...)
	}
	return string(append(masked, m.Flush()...))
}

// Masker replaces credentials in a stream. It is not safe for concurrent use.
type Masker struct {
	secrets [][]byte
	longest int
	// pending may end in the beginning of a secret. Its first covered bytes belong to a secret that began earlier.
	pending []byte
	covered int
	// masking is set if the last byte that was passed on was part of a secret.
	masking bool
	// recent has the last bytes that were passed on, unmasked. inSignature is set while they are the value of a signedName.
	recent      []byte
	inSignature bool
}

// NewMasker masks the values of variables whose names suggest a credential, the passwords of URLs in any variable, and the
// signatures of presigned URLs.
func NewMasker(environ []string) *Masker {
	m := new(Masker)
	for _, entry := range environ {
		name, value, _ := strings.Cut(entry, "=")
		name = strings.ToUpper(name)
		if credentialName.MatchString(name) && !locationName.MatchString(name) {
			m.add(value)
		}
		for _, match := range urlPassword.FindAllStringSubmatch(value, -1) {
			m.add(match[1])
			if decoded, err := url.PathUnescape(match[1]); err == nil {
				m.add(decoded)
			}
		}
	}
	return m
}

// add splits a value where a shell's trace would add quotes or escapes. It also adds each part as a string literal shows it.
func (m *Masker) add(value string) {
	for part := range strings.FieldsFuncSeq(value, func(r rune) bool { return r == '\n' || r == '\r' || r == '\'' }) {
		part = strings.TrimSpace(part)
		if len(part) < minSecretBytes || slices.Contains([]string{"true", "false", "none"}, strings.ToLower(part)) {
			continue
		}
		escaped := strings.ReplaceAll(part, `\`, `\\`)
		for _, form := range slices.Compact([]string{part, escaped, strings.ReplaceAll(escaped, `"`, `\"`)}) {
			m.secrets = append(m.secrets, []byte(form))
			m.longest = max(m.longest, len(form))
		}
	}
}

// Next takes the next bytes of the stream, and returns the masked text that can be passed on so far.
func (m *Masker) Next(p []byte) []byte {
	m.pending = append(m.pending, p...)
	wholeLines := bytes.LastIndexAny(m.pending, "\r\n") + 1 // no secret spans lines, and a log should show each at once
	return m.release(max(len(m.pending)-max(m.longest-1, 0), wholeLines), 0)
}

// Flush returns the rest. It also masks the beginning of a secret in which the stream ends.
func (m *Masker) Flush() []byte {
	cut := 0
	for _, secret := range m.secrets {
		for n := minSecretBytes; n < len(secret); n++ {
			if bytes.HasSuffix(m.pending, secret[:n]) {
				cut = max(cut, n)
			}
		}
	}
	return m.release(len(m.pending), cut)
}

// release masks and returns the first n pending bytes. The last cut pending bytes count as a secret.
func (m *Masker) release(n, cut int) (out []byte) {
	// ends has, for each position, where the longest secret that begins there ends. Secrets may overlap.
	ends := make([]int, len(m.pending)+1)
	for _, secret := range m.secrets {
		for at := 0; at < n; at++ {
			i := bytes.Index(m.pending[at:], secret)
			if i < 0 {
				break
			}
			at += i
			ends[at] = max(ends[at], at+len(secret))
		}
	}
	ends[len(m.pending)-cut] = len(m.pending)
	for i, b := range m.pending[:n] {
		m.covered = max(m.covered, ends[i])
		secret := m.isSignature(b) || i < m.covered
		switch {
		case !secret:
			out = append(out, b)
		case !m.masking:
			out = append(out, maskText...)
		}
		m.masking = secret
	}
	m.covered = max(m.covered-n, 0)
	m.pending = append(m.pending[:0], m.pending[n:]...)
	return out
}

// isSignature takes the next byte, and reports whether it belongs to the value of a signedName.
func (m *Masker) isSignature(b byte) bool {
	inValue := m.inSignature && isValueByte(b)
	if len(m.recent) == 4*longestSignedName {
		m.recent = append(m.recent[:0], m.recent[3*longestSignedName:]...)
	}
	m.recent = append(m.recent, b)
	tail := m.recent[max(len(m.recent)-longestSignedName, 0):]
	endsName := b == '=' || bytes.HasSuffix(tail, []byte("%3D")) || bytes.HasSuffix(tail, []byte("%3d"))
	m.inSignature = inValue || endsName && signedName.Match(tail)
	return inValue
}

func isValueByte(b byte) bool {
	return 'a' <= b && b <= 'z' || 'A' <= b && b <= 'Z' || '0' <= b && b <= '9' || strings.IndexByte("%._~+/=-", b) >= 0
}
