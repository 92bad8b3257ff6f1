package checks

import (
	"go/ast"
	"path"
	"slices"
	"strings"
)

// RealTime reports the places where a quick test sleeps, sets a timer or measures elapsed time outside a
// synctest bubble. A timeout of wait.Limit is allowed, because it only ends a hang.
//
// A test or subtest that starts a bubble is assumed to run its function literals and its helpers in that bubble, so only
// its own statements are checked. The rule cannot see a short timeout that a test gives to the code under test.
func RealTime(q *QuickTests) []Problem {
	c := &realTimeCheck{QuickTests: q}
	q.walk(q.roots, c.visit)
	return c.problems
}

type realTimeCheck struct {
	*QuickTests

	problems []Problem
}

func (c *realTimeCheck) visit(n ast.Node) bool {
	if function, ok := n.(*ast.FuncDecl); ok && c.startsBubble(function) {
		c.checkAroundBubble(function.Body)
		return false
	}
	c.checkNode(n)
	return true
}

// checkAroundBubble checks the statements of a function that starts a bubble, and its subtests.
func (c *realTimeCheck) checkAroundBubble(body *ast.BlockStmt) {
	ast.Inspect(body, func(n ast.Node) bool {
		if subtest := subtestOf(n); subtest != nil {
			if c.startsBubble(subtest) {
				c.checkAroundBubble(subtest.Body)
			} else {
				c.walk([]ast.Node{subtest}, c.visit)
			}
			return false
		}
		c.checkNode(n)
		_, isLiteral := n.(*ast.FuncLit)
		return !isLiteral
	})
}

// subtestOf returns the function literal of a call such as t.Run(name, func(t *testing.T) {...}), or nil.
func subtestOf(n ast.Node) *ast.FuncLit {
	call, ok := n.(*ast.CallExpr)
	if !ok || len(call.Args) != 2 {
		return nil
	}
	if selector, ok := call.Fun.(*ast.SelectorExpr); !ok || selector.Sel.Name != "Run" {
		return nil
	}
	literal, _ := call.Args[1].(*ast.FuncLit)
	return literal
}

// startsBubble reports whether a function starts a bubble, itself or through the functions that it calls.
func (c *realTimeCheck) startsBubble(function ast.Node) bool {
	found := false
	c.walk([]ast.Node{function}, func(n ast.Node) bool {
		importPath, name := c.imported(n)
		switch path.Base(importPath) + "." + name {
		case "faketime.Test", "synctest.Test", "rapid.SyncTest", "testsys.Simulate", "consumetest.InBubble", "consumetest.EachStep":
			found = true
		}
		return !found
	})
	return found
}

// checkNode reports n if it uses real time.
func (c *realTimeCheck) checkNode(n ast.Node) {
	if use := c.realTimeUse(n); use != "" && !c.mentions(n, "wait", "Limit") {
		c.problems = append(c.problems, c.report(n, "realtime",
			use+" depends on real time: use tests/support/faketime or tests/support/wait, or end the test's name with _Slow")...)
	}
}

// realTimeUse names the way in which n uses real time, or returns "".
func (c *realTimeCheck) realTimeUse(n ast.Node) string {
	switch n := n.(type) {
	case *ast.CallExpr:
		return c.realTimeCall(n)
	case *ast.CompositeLit:
		if importPath, _ := c.imported(n.Type); importPath != "net/http" && importPath != "net" {
			return ""
		}
		for _, element := range n.Elts {
			if field, ok := element.(*ast.KeyValueExpr); ok {
				if key, ok := field.Key.(*ast.Ident); ok && strings.HasSuffix(key.Name, "Timeout") {
					return key.Name
				}
			}
		}
	}
	return ""
}

func (c *realTimeCheck) realTimeCall(call *ast.CallExpr) string {
	importPath, name := c.imported(call.Fun)
	switch qualified := importPath + "." + name; qualified {
	case "time.Sleep", "time.After", "time.AfterFunc", "time.NewTimer", "time.NewTicker", "time.Tick", "time.Since", "time.Until",
		"context.WithTimeout", "context.WithTimeoutCause", "context.WithDeadline", "context.WithDeadlineCause", "net.DialTimeout":
		return qualified
	}
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return ""
	}
	switch name := method.Sel.Name; name {
	case "SetDeadline", "SetReadDeadline", "SetWriteDeadline":
		if slices.ContainsFunc(call.Args, c.readsClock) {
			return name
		}
	case "Sub", "After", "Before":
		if c.isNow(method.X) || slices.ContainsFunc(call.Args, c.isNow) {
			return "a comparison with time.Now"
		}
	}
	return ""
}

func (c *realTimeCheck) isNow(e ast.Expr) bool {
	call, ok := e.(*ast.CallExpr)
	return ok && c.isImported(call.Fun, "time", "Now")
}

func (c *realTimeCheck) readsClock(e ast.Expr) bool { return c.mentions(e, "time", "Now") }

func (c *realTimeCheck) mentions(root ast.Node, pkg, name string) bool {
	for n := range ast.Preorder(root) {
		if c.isImported(n, pkg, name) {
			return true
		}
	}
	return false
}

func (c *realTimeCheck) isImported(n ast.Node, pkg, name string) bool {
	importPath, selected := c.imported(n)
	return path.Base(importPath) == pkg && selected == name
}
