package main

import (
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestSurvivorsAreListed(t *testing.T) {
	var out strings.Builder
	if err := run(t.Context(), []string{"-package", "testdata/window", "-callers", "testdata/caller"}, &out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"caught .*window.go:7: in Contains, `n >= 0` .*; by testdata/window.TestWindow",
		"caught .*`end - 1` omits the 1; by testdata/window.TestWindow",
		"caught .*`set` is always false; by testdata/caller.TestCount",
		"caught .*`n\\+\\+` is deleted; by testdata/caller.TestCount",
		"SURVIVED .*`n < size` .*; tests that reach it: 0",
		"SURVIVED .*in Clamp, .* takes the other value; tests that reach it: 1",
		"4 of 6 mutants were caught",
	} {
		if !regexp.MustCompile("(?m)^" + want + "$").MatchString(out.String()) {
			t.Errorf("no line matches %s in:\n%s", want, &out)
		}
	}
}

func TestErrorsNameTheirCause(t *testing.T) {
	t.Setenv("WINDOW_IS_BROKEN", "yes")
	for args, want := range map[string]string{
		"-package testdata/window":               "TestWindow fails without a mutant",
		"-package testdata/window -only 123":     "the sample has no mutant 123",
		"-package testdata/window -files other":  "nothing to mutate",
		"-package hooks":                         "hooks has no tests",
		"-callers testdata/caller":               "need a package",
		"-package testdata/window -run Typo":     "no quick test matches",
		"-package testdata/window -callers typo": "typo is not the relative path of a folder",
		"-count 0":                               "at least 1 mutant",
	} {
		if err := run(t.Context(), strings.Fields(args), io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", args, err, want)
		}
	}
}

func TestSampleDependsOnlyOnTheSeed(t *testing.T) {
	t.Chdir("../..")
	draw := func(seed uint64) (ids []string) {
		sample, err := drawSample(deliveryCode, len(deliveryCode), seed)
		if err != nil || len(sample) != len(deliveryCode) {
			t.Fatalf("drew %d mutants: %v", len(sample), err)
		}
		for i, m := range sample {
			if !strings.HasPrefix(m.file, deliveryCode[i].folder) {
				t.Errorf("got %s, want a mutant of %s", m, deliveryCode[i].folder)
			}
			ids = append(ids, m.id)
		}
		return ids
	}
	if first := draw(1); !slices.Equal(first, draw(1)) || slices.Equal(first, draw(2)) {
		t.Error("the seed does not determine the sample")
	}
}

func TestBoundaryMutantsInvertOnlyTheResultForEqualValues(t *testing.T) {
	for operator, want := range map[string]string{"<": "-1) < 0", "<=": "1) <= 0", ">": "1) > 0", ">=": "-1) >= 0"} {
		got, err := findMutants("f.go", "package p\nfunc f(a, b int) bool { return a "+operator+" b }")
		if err != nil || len(got) != 1 || !strings.HasSuffix(got[0].replacement, "a, b, "+want) {
			t.Errorf("%s: got %#v, %v", operator, got, err)
		}
	}
}
