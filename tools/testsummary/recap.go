package main

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
)

// Log viewers show only the end of a long log, so the recap has to be short.
const (
	recapTests   = 3 // further tests are only named
	recapLines   = 12
	recapColumns = 400
)

// serverLog matches a line of a server's log. Tests print that log last, where it would displace the failure's message.
var serverLog = regexp.MustCompile(`^\s*time=\S+ level=`)

// printRecap names the failed tests in the files, and prints the end of the output of the first few.
func printRecap(w io.Writer, files []string) error {
	s := newSuite()
	for _, name := range files {
		if err := readFile(s, name, io.Discard); err != nil {
			return err
		}
	}
	var text strings.Builder
	for i, k := range s.counted(failed) {
		fmt.Fprintf(&text, "failed: %s\n", k)
		if i >= recapTests {
			continue
		}
		lines := strings.Split(strings.TrimRight(s.results[k].output.String(), "\n"), "\n")
		lines = slices.DeleteFunc(lines, serverLog.MatchString)
		for _, line := range lines[max(0, len(lines)-recapLines):] {
			fmt.Fprintf(&text, "  %.*s\n", recapColumns, line)
		}
	}
	_, err := io.WriteString(w, text.String())
	return err
}
