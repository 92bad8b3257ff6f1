package command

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
)

var (
	// credentialName matches the names of variables, in upper case, that suggest a credential.
	credentialName = regexp.MustCompile(`TOKEN|SECRET|PASSW|PASSPHRASE|CREDENTIAL|(API|ACCESS|PRIVATE)KEY|CONNECTION_?STRING|_PWD(_|$)|` +
		`(^|_)(KEYS?|PASS|AUTH|AUTHORIZATION|BEARER|JWT|COOKIE|DSN|PAT)\d*(_|$)`)
	// locationName matches those that only say where a credential is.
	locationName = regexp.MustCompile(`_(FILE|PATH|DIR|SOCK)$`)
)

// masker replaces the credentials of an environment in a stream. It works before the stream is cut into a reason and a trace,
// because the rest of a credential could not be recognized afterwards.
type masker struct {
	secrets [][]byte
	longest int
	// pending may end in the beginning of a secret. Its first covered bytes belong to a secret that began earlier.
	pending []byte
	covered int
	// masking is set if the last byte that was passed on was part of a secret.
	masking bool
}

// newMasker masks the values of variables whose names suggest a credential, and the passwords of URLs in any variable.
func newMasker(environ []string) *masker {
	m := new(masker)
	for _, entry := range environ {
		name, value, _ := strings.Cut(entry, "=")
		name = strings.ToUpper(name)
		if credentialName.MatchString(name) && !locationName.MatchString(name) {
			m.add(value)
		} else if u, err := url.Parse(value); err == nil && u.User != nil {
			password, _ := u.User.Password()
			_, escaped, _ := strings.Cut(u.User.String(), ":")
			m.add(password)
			m.add(escaped)
		}
	}
	return m
}

// add splits a value where a shell's trace would add quotes or escapes.
func (m *masker) add(value string) {
	for part := range strings.FieldsFuncSeq(value, func(r rune) bool { return r == '\n' || r == '\r' || r == '\'' }) {
		part = strings.TrimSpace(part)
		if len(part) >= minSecretBytes && !slices.Contains([]string{"true", "false", "none"}, strings.ToLower(part)) {
			m.secrets = append(m.secrets, []byte(part))
			m.longest = max(m.longest, len(part))
		}
	}
}

// write returns the masked text that can be passed on so far.
func (m *masker) write(p []byte) []byte {
	if len(m.secrets) == 0 {
		return p
	}
	m.pending = append(m.pending, p...)
	wholeLines := bytes.LastIndexAny(m.pending, "\r\n") + 1 // no secret spans lines, and a log should show each at once
	return m.release(max(len(m.pending)-m.longest+1, wholeLines), 0)
}

// flush returns the rest. It also masks the beginning of a secret in which the stream ends.
func (m *masker) flush() []byte {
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
func (m *masker) release(n, cut int) (out []byte) {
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
		switch {
		case i >= m.covered:
			out = append(out, b)
		case !m.masking:
			out = append(out, maskText...)
		}
		m.masking = i < m.covered
	}
	m.covered = max(m.covered-n, 0)
	m.pending = append(m.pending[:0], m.pending[n:]...)
	return out
}
