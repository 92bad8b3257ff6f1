package cli

import (
	"bytes"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/show/demo"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// TestShellQuote verifies the quoting with a real shell.
func TestShellQuote(t *testing.T) {
	for _, s := range []string{"plain", "", "a b", "it's", "$HOME", "a\nb", "*", "~", "`x`", `\`, "http://127.0.0.1:80"} {
		out, err := exec.CommandContext(t.Context(), "sh", "-c", "printf %s "+shellQuote(s)).Output()
		if err != nil || string(out) != s {
			t.Errorf("the shell read %q as %q, error %v", s, out, err)
		}
	}
}

func TestPrintable(t *testing.T) {
	if got := bodyCell([]byte("a\x1b[31m\nb")); got != "a·[31m·b" {
		t.Errorf("got %q, want no control characters", got)
	}
	if got := bodyCell([]byte{0xff, 0xfe}); !strings.Contains(got, "not text") {
		t.Errorf("got %q for a binary body, want \"not text\"", got)
	}
	if got := bodyCell(bytes.Repeat([]byte("é"), 500)); len([]rune(got)) != shownBody {
		t.Errorf("got %d characters, want %d", len([]rune(got)), shownBody)
	}
}

func TestConfigure(t *testing.T) {
	env := map[string]string{envEndpoint: "http://from.env:1/", envToken: " secret\n"}
	lookup := func(name string) (string, bool) { v, ok := env[name]; return v, ok }
	g := globals{output: outputJSON, timeout: units.NewDuration(time.Second)}
	c, err := configure(g, lookup)
	if err != nil || c != (config{endpoint: "http://from.env:1", auth: authToken, token: "secret", json: true, timeout: time.Second}) {
		t.Errorf("got %+v, %v, want the settings from the environment", c, err)
	}
	g.endpoint = "http://from.flag:2"
	if c, err := configure(g, lookup); err != nil || c.endpoint != g.endpoint {
		t.Errorf("got %+v, %v, want the flag to override the variable", c, err)
	}
	env[envToken] = "two words"
	if _, err := configure(g, lookup); err == nil || strings.Contains(err.Error(), "two words") {
		t.Errorf("got %v, want an error that does not contain the token", err)
	}
}

// TestTimePositionIsEchoed verifies that the interpreted time is printed, because a number is ambiguous.
func TestTimePositionIsEchoed(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		for text, want := range map[string]string{
			"earliest": "", "latest": "",
			"2h": " 2h0m0s ago\n", "90": " 1m30s ago\n",
			"1767225600": " --to 1767225600 is ", "1767225600000": time.Unix(1767225600, 0).Format(time.RFC3339), "20260101": " --to 20260101 is 2026-01-01T00:00:00",
			"2026-01-31T12:00:00+05:00": "is 2026-01-31T12:00:00+05:00, ", "9000-01-01": ", in ",
		} {
			var shown strings.Builder
			a := &app{Program: Program{Stderr: &shown}}
			if p, err := a.parseTimePosition("--to", text); err != nil || p.Word == "" && p.Time == 0 || !strings.Contains(shown.String(), want) || want == "" && shown.Len() > 0 {
				t.Errorf("%q: got %+v, %v, printed %q, want %q", text, p, err, shown.String(), want)
			}
		}
		for _, text := range []string{"", "soon", "-1h", "100000d", "0001-01-01"} {
			if p, err := (&app{Program: Program{Stderr: io.Discard}}).parseTimePosition("--to", text); err == nil {
				t.Errorf("%q: got %+v, want an error", text, p)
			}
		}
	})
}

func TestDemoViewRedrawsInPlace(t *testing.T) {
	var out bytes.Buffer
	v := &demoView{w: &out, redraw: true}
	v.show(demo.State{Elapsed: time.Second, Wanted: 10, Produced: 5, Producing: true})
	first := out.String()
	out.Reset()
	v.show(demo.State{Elapsed: 2 * time.Second, Wanted: 10, Produced: 10, Consumed: 10})
	second := out.String()
	if strings.Contains(first, "A\x1b") || !strings.HasPrefix(second, "\x1b[5A") || strings.Count(second, "\n") != 5 {
		t.Errorf("first %q\nsecond %q", first, second)
	}
	if !strings.Contains(second, strings.Repeat("█", 50)) {
		t.Errorf("the bar is not full: %q", second)
	}
}

// TestDiagnosisText verifies that a shared fix is printed once, and that control characters are filtered.
func TestDiagnosisText(t *testing.T) {
	out := (&diagnosis{OK: 1, Fail: 1, Unknown: 2, Findings: []doctor.Finding{
		{Check: "caller", Status: doctor.OK, Subject: "s", Message: "you"},
		{Check: "table", Status: doctor.Unknown, Message: "not looked at", Fix: "name it"},
		{Check: "bucket", Status: doctor.Unknown, Message: "not looked at", Fix: "name it"},
		{Check: "api", Status: doctor.Fail, Subject: "url", Message: "says \x1b[1m", Fix: "look"},
	}}).text()
	want := []string{"ok caller you", "unknown table not looked at", "unknown bucket not looked at", "fix: name it", "fail api url: says ·[1m", "fix: look", "1 ok, 0 warnings, 1 failed, 2 unknown"}
	var got []string
	for line := range strings.Lines(out) {
		got = append(got, strings.Join(strings.Fields(line), " "))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %s\nwant %q", out, want)
	}
}

// TestFsckReportsObjectsTooNewToClassify verifies that a clean summary still mentions objects that are too new to
// classify.
func TestFsckReportsObjectsTooNewToClassify(t *testing.T) {
	until := time.Date(2026, 12, 23, 13, 0, 0, 0, time.Local)
	o := &fsckOutput{all: fsckResult{Summary: &fsck.Summary{Young: 2, YoungBytes: 104e6, YoungUntil: until}}}
	want := "nothing refers to 2 objects (104 MB), but they are too recent to classify: " +
		"fsck reports them if they are still unreferenced after " + until.Format(time.RFC3339) + "\nnothing else is wrong\n"
	if got := o.end(); !strings.HasSuffix(got, want) {
		t.Errorf("got %s\nwant %s", got, want)
	}
}

// TestFsckNamesWhatToRestore verifies that a finding names the object or file, even if it also names messages.
func TestFsckNamesWhatToRestore(t *testing.T) {
	var out bytes.Buffer
	o := &fsckOutput{c: &config{}, w: &out}
	for _, f := range []fsck.Finding{
		{Kind: fsck.Missing, Topic: "orders", Messages: 1, First: "s-7", Last: "s-7", Key: "batches/one"},
		{Kind: fsck.Missing, Topic: "orders", Messages: 1, First: "s-8", Last: "s-8", Key: "batches/two", File: "/data/objects/two"},
	} {
		if err := o.Found(&f); err != nil {
			t.Fatal(err)
		}
	}
	for _, want := range []string{"topic orders, message s-7, batches/one\n", "topic orders, message s-8, /data/objects/two\n"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in\n%s", want, &out)
		}
	}
}
