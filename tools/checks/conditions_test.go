package checks

import "testing"

func TestConditions(t *testing.T) {
	for statement, rejected := range map[string]bool{
		"if due {}":                              false,
		"if n := len(s); n > 0 {}":               false,
		"if c.n, err = parse(s); err != nil {}":  false,
		"if v, ok = m[k]; !ok {}":                false,
		"switch err = f(); { case err != nil: }": false,
		"if d.checkedAt = now; due {}":           true,
		"if n = len(s); n > 0 {}":                true,
		"if n++; n > 3 {}":                       true,
		"if n += 2; n > 3 {}":                    true,
		"if mu.Unlock(); due {}":                 true,
		"if n, err = parse(s); n > 0 {}":         true,
		"if n, err = 1, f(); err != nil {}":      true,
		"if c.err = f(); c.err != nil {}":        true,
		"if a {} else if n--; n == 0 {}":         true,
		"switch n++; n {}":                       true,
		"switch v = next(); v.(type) {}":         true,
	} {
		t.Run(statement, func(t *testing.T) {
			var want []string
			if rejected {
				want = []string{"a/a.go:3: side effect in a condition"}
			}
			compare(t, Conditions(load(t, tree{"a/a.go": "package a\nfunc f() {\n" + statement + "\n}\n"})), want)
		})
	}
}
