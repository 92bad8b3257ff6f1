// Testsummary summarizes the output of `go test -json`. It prints one line per finished package, the output of each
// failed or skipped test, the checks that tests reported with package notrun, and the totals. With -total it prints only
// the totals, on one line, which is meant for combining the streams of several runs. With -recap it prints the failed
// tests briefly, for the end of a long log.
//
//	go test -json ./... | testsummary
//	testsummary -total test.json race.json
//
// It exits with 1 if a test failed or was skipped, or if no test ran at all: a suite that runs
// nothing must not look like one that passes. A test in several streams counts once, with its worst
// result. A parent test is counted only if no subtest explains its failure or skip. Lines that are not
// JSON are passed through.
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
)

func main() {
	total := flag.Bool("total", false, "print nothing but the closing line of counts")
	addFailed := flag.Int("add-failed", 0, "count this many failures besides those of tests")
	recap := flag.Bool("recap", false, "print only the names of the failed tests in the files, with the end of their output")
	flag.Parse()
	if *recap {
		if err := printRecap(os.Stdout, flag.Args()); err != nil {
			fmt.Fprintln(os.Stderr, "testsummary:", err)
			os.Exit(2)
		}
		return
	}
	ok, err := run(os.Stdout, *total, *addFailed, flag.Args())
	if err != nil {
		fmt.Fprintln(os.Stderr, "testsummary:", err)
		os.Exit(2)
	}
	if !ok {
		os.Exit(1)
	}
}

// run reads the files, or standard input if there are none. It reports whether tests ran and all of them passed.
func run(w io.Writer, totalOnly bool, addFailed int, files []string) (bool, error) {
	progress := w
	if totalOnly {
		progress = io.Discard
	}
	s := newSuite()
	if len(files) == 0 {
		if err := s.read(os.Stdin, progress); err != nil {
			return false, err
		}
	}
	for _, name := range files {
		if err := readFile(s, name, progress); err != nil {
			return false, err
		}
	}
	c := s.counts()
	c.failed += addFailed
	if totalOnly {
		if _, err := fmt.Fprintln(w, c); err != nil {
			return false, err
		}
	} else {
		s.printDetails(w, c)
	}
	return c.passed > 0 && c.failed == 0 && c.skipped == 0, nil
}

func readFile(s *suite, name string, progress io.Writer) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	return s.read(f, progress)
}
