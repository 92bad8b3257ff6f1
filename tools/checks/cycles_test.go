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

func TestImportCyclesInPython(t *testing.T) {
	for source, want := range map[string]int{
		"from a import A\nimport b":                    0,
		"from .d import a, b":                          0,
		"from . import d":                              0,
		"from .a import A, B":                          1,
		"from . import (\n    d,\n    b,\n)":           1,
		"from . import A":                              1,
		"if TYPE_CHECKING:\n    from .a import A":      1,
		"if TYPE_CHECKING: from .a import A":           1,
		"def f() -> None:\n    import spillway.b as b": 1,
		"from spillway.a import A":                     1,
		"import spillway":                              1,
		"from .sub.e import E":                         1,
		"from .sub import f":                           0,
	} {
		fsys := fstest.MapFS{
			pythonSDK + "__init__.py": {Data: []byte("from .a import A")},
			pythonSDK + "a.py":        {Data: []byte("from .b import B")},
			pythonSDK + "b.py":        {Data: []byte("from . import c")},
			pythonSDK + "c.py":        {Data: []byte(source)},
			pythonSDK + "d.py":        {},
			pythonSDK + "sub/e.py":    {Data: []byte("from . import f\nfrom ..b import B")},
			pythonSDK + "sub/f.py":    {Data: []byte("from ..d import D")},
		}
		problems, err := ImportCycles(fsys, slices.Sorted(maps.Keys(fsys)))
		if err != nil || len(problems) != want {
			t.Errorf("with %q, got %v and the error %v, want %d cycles", source, problems, err, want)
		}
	}
}
