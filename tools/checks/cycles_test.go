package checks

import (
	"maps"
	"slices"
	"testing"
	"testing/fstest"
)

func TestImportCycles(t *testing.T) {
	for source, want := range map[string]int{
		`import { a } from "a.js";`:         0,
		`import { a } from "../a.js";`:      1,
		`import type { A } from "../a.js";`: 1,
		"export {\n b,\n} from '../b.js';":  1,
		`import "./c.js";`:                  1,
		`type A = import("../a.js").A;`:     1,
	} {
		fsys := fstest.MapFS{
			"sdk/typescript/src/a.ts":     {Data: []byte(`import { b } from "./b.js"; import { c } from "./sub/c.js";`)},
			"sdk/typescript/src/b.ts":     {Data: []byte(`import { c } from "./sub/c.js";`)},
			"sdk/typescript/src/sub/c.ts": {Data: []byte(source)},
		}
		problems, err := ImportCycles(fsys, slices.Sorted(maps.Keys(fsys)))
		if err != nil || len(problems) != want {
			t.Errorf("with %q, got %v and the error %v, want %d cycles", source, problems, err, want)
		}
	}
}
