package history

import "testing"

func name(s Span, kind NameKind, a Outcome, id string) *Name {
	return &Name{Span: s, Name: "n", Kind: kind, Config: "x", Outcome: a, ID: id}
}

func otherConfig(n *Name) *Name {
	n.Config = "y"
	return n
}

func TestName(t *testing.T) {
	created := name(at(1, 10, 20), Create, OK, "A")
	cases := []struct {
		name    string
		illegal bool
		steps   []*Name
	}{
		{"created, found, deleted and recreated", false, []*Name{
			name(at(2, 1, 2), Get, Rejected, ""), created, name(at(2, 21, 22), Create, OK, "A"), otherConfig(name(at(2, 23, 24), Create, Rejected, "")),
			name(at(2, 25, 26), Get, OK, "A"), name(at(2, 27, 28), List, OK, "A"), name(at(1, 30, 40), Delete, OK, ""),
			name(at(2, 41, 42), Get, Rejected, ""), name(at(2, 43, 44), List, OK, ""), name(at(2, 45, 46), Delete, Rejected, ""),
			otherConfig(name(at(2, 50, 60), Create, OK, "B")), name(at(2, 61, 62), Get, OK, "B"),
		}},
		{"found before it was created", true, []*Name{name(at(2, 1, 2), Get, OK, "A"), created}},
		{"created twice", true, []*Name{created, name(at(2, 15, 25), Create, OK, "B")}},
		{"created despite a different config", true, []*Name{created, otherConfig(name(at(2, 30, 40), Create, OK, "A"))}},
		{"rejected with the same config", true, []*Name{created, name(at(2, 30, 40), Create, Rejected, "")}},
		{"lost", true, []*Name{created, name(at(2, 30, 40), Get, Rejected, "")}},
		{"not listed", true, []*Name{created, name(at(2, 30, 40), List, OK, "")}},
		{"stale read", true, []*Name{created, name(at(1, 30, 40), Delete, OK, ""), name(at(2, 50, 60), Get, OK, "A")}},
		{"listed after its deletion", true, []*Name{created, name(at(1, 30, 40), Delete, OK, ""), name(at(2, 50, 60), List, OK, "A")}},
		{"listed while it is deleted, and found no more", false, []*Name{
			created, name(at(1, 30, 100), Delete, OK, ""), name(at(2, 40, 45), Get, Rejected, ""), name(at(2, 50, 60), List, OK, "A"),
		}},
		{"found again while it is deleted", true, []*Name{
			created, name(at(1, 30, 100), Delete, OK, ""), name(at(2, 40, 45), Get, Rejected, ""), name(at(2, 50, 60), Get, OK, "A"),
		}},
		{"resurrected", true, []*Name{created, name(at(1, 30, 40), Delete, OK, ""), name(at(2, 50, 60), Create, OK, "A")}},
		{"resurrected after another", true, []*Name{
			created, name(at(1, 30, 40), Delete, OK, ""), name(at(2, 50, 60), Create, OK, "B"), name(at(2, 70, 80), Get, OK, "A"),
		}},
		{"a deletion takes a newer one with it", true, []*Name{
			created, name(at(1, 30, 100), Delete, OK, ""), name(at(3, 35, 36), Get, Rejected, ""), name(at(2, 40, 50), Delete, OK, ""),
			name(at(2, 60, 70), Create, OK, "B"), name(at(2, 110, 120), Get, Rejected, ""),
		}},
		{"two deletions of one", false, []*Name{
			created, name(at(1, 30, 100), Delete, OK, ""), name(at(2, 40, 50), Delete, OK, ""), name(at(2, 60, 70), Create, OK, "B"), name(at(2, 110, 120), Get, OK, "B"),
		}},
		{"deleted though it was not there", true, []*Name{created, name(at(1, 30, 40), Delete, OK, ""), name(at(2, 50, 60), Delete, OK, "")}},
		{"an unconfirmed creation took effect", false, []*Name{name(at(1, 10, -1), Create, Unknown, ""), name(at(2, 30, 40), Get, OK, "A"), name(at(2, 50, 60), Get, OK, "A")}},
		{"an unconfirmed creation has two ids", true, []*Name{name(at(1, 10, -1), Create, Unknown, ""), name(at(2, 30, 40), Get, OK, "A"), name(at(2, 50, 60), Get, OK, "B")}},
		{"an unconfirmed creation comes late", false, []*Name{
			name(at(1, 1, -1), Create, Unknown, ""), created, name(at(1, 30, 40), Delete, OK, ""), name(at(2, 50, 60), Get, OK, "C"),
		}},
		{"a creation that failed took effect", true, []*Name{name(at(1, 10, 20), Create, NoEffect, ""), name(at(2, 30, 40), Get, OK, "A")}},
		{"a deletion that failed took effect", true, []*Name{created, name(at(1, 30, 40), Delete, NoEffect, ""), name(at(2, 50, 60), Get, Rejected, "")}},
		{"an unconfirmed deletion half done", false, []*Name{
			created, name(at(1, 30, -1), Delete, Unknown, ""), name(at(2, 40, 50), Get, Rejected, ""), name(at(2, 60, 70), List, OK, "A"),
			name(at(2, 80, 90), Delete, OK, ""), name(at(2, 100, 110), List, OK, ""),
		}},
		{"deleted with its parent", false, []*Name{
			created, name(at(1, 30, 40), Clear, OK, ""), name(at(2, 41, 42), Get, Rejected, ""), name(at(2, 43, 44), Clear, Rejected, ""),
			name(at(2, 45, 46), Delete, Rejected, ""), otherConfig(name(at(2, 50, 60), Create, OK, "B")), name(at(2, 61, 62), Get, OK, "B"),
		}},
		{"parent deleted while the name is free", false, []*Name{name(at(1, 1, 2), Clear, OK, ""), created, name(at(2, 30, 40), Get, OK, "A")}},
		{"found after its parent was deleted", true, []*Name{created, name(at(1, 30, 40), Clear, OK, ""), name(at(2, 50, 60), Get, OK, "A")}},
		{"resurrected after its parent was deleted", true, []*Name{
			created, name(at(1, 30, 40), Clear, OK, ""), name(at(2, 41, 42), Get, Rejected, ""), name(at(2, 50, 60), Create, OK, "A"),
		}},
		{"existing parent is reported missing", true, []*Name{created, name(at(2, 30, 40), Clear, Rejected, "")}},
		{"ended by an unconfirmed deletion of its parent", false, []*Name{created, name(at(1, 30, -1), Clear, Unknown, ""), name(at(2, 50, 60), Get, Rejected, "")}},
	}
	var all []checkCase
	for _, c := range cases {
		all = append(all, checkCase{name: c.name, illegal: c.illegal, h: History{Names: c.steps}})
	}
	runCases(t, all)
}
