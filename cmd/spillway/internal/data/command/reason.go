package command

import (
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/pattern"
)

const (
	maxReasonBytes = 512
	// maxLineBytes leaves room for color sequences.
	maxLineBytes = 4 * maxReasonBytes
)

// reasonFinder finds the last line of standard error that is not part of a stack trace. It examines the output as it is
// written, because a long trace pushes that line out of the tail that is kept.
type reasonFinder struct {
	// line is the beginning of the current line.
	line   []byte
	reason string
	// inFrames is set while indented lines continue a trace. inDump is set once the rest of the output is a trace.
	inFrames, inDump bool
}

func (f *reasonFinder) write(p []byte) {
	for _, b := range p {
		if b == '\n' || b == '\r' {
			f.endLine()
		} else if len(f.line) < maxLineBytes {
			f.line = append(f.line, b)
		}
	}
}

// finish returns the reason, or "" if there was no output.
func (f *reasonFinder) finish() string {
	f.endLine()
	return strings.ToValidUTF8(f.reason[:min(len(f.reason), maxReasonBytes)], "")
}

func (f *reasonFinder) endLine() {
	line := pattern.StripColors(string(f.line))
	f.line = f.line[:0]
	text := strings.TrimSpace(line)
	switch {
	case strings.Trim(text, "{}[]^~") == "" || f.inDump:
	case f.reason == "":
		f.reason = text
	case hasPrefix(line, " ", "\t") && (f.inFrames || hasPrefix(text, "at ", "from ")): // Java, JavaScript, .NET and Ruby
		f.inFrames = true
	case startsDump(text):
		f.inDump = true
	case !hasPrefix(text, "Node.js v", "(Use `node ", "note: run with `RUST_BACKTRACE", "[signal SIG"):
		f.reason = text
		f.inFrames = false
	}
}

// startsDump recognizes the headings under which Go, Rust, PHP, Lua and Node.js print the stack of a fatal error.
func startsDump(line string) bool {
	return strings.HasPrefix(line, "goroutine ") && strings.HasSuffix(line, "]:") ||
		slices.Contains([]string{"stack backtrace:", "Stack trace:", "stack traceback:", "Require stack:"}, line)
}

func hasPrefix(text string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(text, prefix) })
}
