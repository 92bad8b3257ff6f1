package checks

import (
	"strings"
	"testing"
)

const testMakefile = "SLOW_PACKAGES := /tests/sim(/|$$)\nNODE_PACKAGES := /infra$$\n"

// testFile returns a test file whose code starts on line 3.
func testFile(code string) string {
	imports := []string{
		`"context"`, `crand "crypto/rand"`, `"math/rand/v2"`, `"net/http"`, `"testing"`, `"testing/synctest"`, `"time"`,
		`"example.com/pkg/queue"`, `"example.com/tests/support/wait"`,
	}
	return "package a\nimport (" + strings.Join(imports, "; ") + ")\n" + code
}

func checkQuickTests(t *testing.T, rule func(*QuickTests) []Problem, files tree, want []string) {
	t.Helper()
	slow, err := SlowPackages(testMakefile)
	if err != nil {
		t.Fatal(err)
	}
	var got []Problem
	for _, tests := range LoadQuickTests(load(t, files), slow) {
		got = append(got, rule(tests)...)
	}
	compare(t, got, want)
}

func TestRealTime(t *testing.T) {
	const simulate = "\nfunc simulate(t *testing.T, f func()) { synctest.Test(t, func(*testing.T) { f() }) }"
	for name, tc := range map[string]struct{ code, want string }{
		"a sleep":                  {`func TestA(t *testing.T) { time.Sleep(1) }`, "3: time.Sleep depends on real time"},
		"elapsed time":             {`func TestA(t *testing.T) { _ = time.Since(start) }`, "3: time.Since"},
		"a deadline":               {`func TestA(t *testing.T) { _ = time.Now().After(end) }`, "3: a comparison with time.Now"},
		"a timeout":                {`func TestA(t *testing.T) { context.WithTimeout(t.Context(), 1) }`, "3: context.WithTimeout"},
		"a client's timeout":       {`func TestA(t *testing.T) { _ = http.Client{Timeout: 1} }`, "3: Timeout"},
		"a connection's deadline":  {`func TestA(t *testing.T) { c.SetDeadline(time.Now().Add(1)) }`, "3: SetDeadline"},
		"a timeout against a hang": {`func TestA(t *testing.T) { context.WithTimeout(t.Context(), wait.Limit) }`, ""},
		"a timestamp":              {`func TestA(t *testing.T) { _ = time.Now() }`, ""},
		"a slow test":              {`func TestA_Slow(t *testing.T) { time.Sleep(1) }`, ""},
		"a benchmark":              {`func BenchmarkA(b *testing.B) { time.Sleep(1) }`, ""},
		"a helper":                 {"func TestA(t *testing.T) { pause() }\nfunc pause() { time.Sleep(1) }", "4: time.Sleep"},
		"a helper of slow tests":   {"func TestA_Slow(t *testing.T) { pause() }\nfunc pause() { time.Sleep(1) }", ""},
		"a method of a fake": {
			"func TestA(t *testing.T) { use(fake{}) }\ntype fake struct{}\nfunc (fake) Get() { time.Sleep(1) }", "5: time.Sleep",
		},
		"a method that only other tests call": {
			"func TestA(t *testing.T) { use(fake{}) }\ntype fake struct{}\nfunc (fake) pause() { time.Sleep(1) }", "",
		},
		"a bubble":            {`func TestA(t *testing.T) { synctest.Test(t, func(t *testing.T) { time.Sleep(1) }) }`, ""},
		"a helper's bubble":   {`func TestA(t *testing.T) { simulate(t, func() { time.Sleep(1) }) }` + simulate, ""},
		"time after a bubble": {"func TestA(t *testing.T) { simulate(t, func() {})\n_ = time.Since(start) }" + simulate, "4: time.Since"},
		"a subtest beside a bubble": {
			"func TestA(t *testing.T) {\n" +
				"t.Run(`a`, func(t *testing.T) { simulate(t, func() { time.Sleep(1) }) })\n" +
				"t.Run(`b`, func(t *testing.T) { time.Sleep(1) }) }" + simulate,
			"5: time.Sleep",
		},
		"an exception for one line": {
			"func TestA(t *testing.T) {\n//checks:realtime a longer sleep also passes\ntime.Sleep(1)\ntime.Sleep(2) }", "6: time.Sleep",
		},
		"an exception for a function":   {"//checks:realtime a longer sleep also passes\nfunc TestA(t *testing.T) {\n\ntime.Sleep(1) }", ""},
		"an exception without a reason": {"//checks:realtime\nfunc TestA(t *testing.T) { time.Sleep(1) }", "4: //checks:realtime needs a reason"},
	} {
		t.Run(name, func(t *testing.T) {
			var want []string
			if tc.want != "" {
				want = []string{"a/a_test.go:" + tc.want}
			}
			checkQuickTests(t, RealTime, tree{"a/a_test.go": testFile(tc.code)}, want)
		})
	}
}

func TestRandomness(t *testing.T) {
	code := `func TestA(t *testing.T) {
		_ = rand.IntN(3)
		_ = crand.Text()
		_ = queue.NewIDs(nil)
		var seeded *rand.Rand = rand.New(rand.NewPCG(seed, 1))
		_ = seeded.IntN(3)
		_ = queue.NewIDs(source)
		//checks:random a key must be secret
		_ = crand.Reader
		synctest.Test(t, func(t *testing.T) { _ = rand.N(3) })
	}`
	checkQuickTests(t, Randomness, tree{"a/a_test.go": testFile(code)}, []string{
		"a/a_test.go:4: rand.IntN is not seeded",
		"a/a_test.go:5: crypto/rand",
		"a/a_test.go:6: queue.NewIDs(nil)",
		"a/a_test.go:12: rand.N",
	})
}

func TestOnlyCodeOfMakeTestIsChecked(t *testing.T) {
	sleeps := testFile(`func TestA(t *testing.T) { time.Sleep(1) }`)
	checkQuickTests(t, RealTime, tree{
		"a/tagged_test.go":             "//go:build postgres\n\n" + sleeps,
		"b/unix_test.go":               "//go:build unix && !race\n\n" + sleeps,
		"bench/a_test.go":              sleeps,
		"c/product.go":                 sleeps,
		"infra/a_test.go":              sleeps,
		"internal/storetest/suite.go":  sleeps,
		"tests/sim/workload/a_test.go": sleeps,
	}, []string{"b/unix_test.go:5:", "internal/storetest/suite.go:3:"})
}

func TestSlowPackagesMustBeDefined(t *testing.T) {
	if _, err := SlowPackages("NODE_PACKAGES := /infra$$\n"); err == nil {
		t.Error("a file without SLOW_PACKAGES was accepted")
	}
}
