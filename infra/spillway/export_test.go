package spillway

// ResourcesOf returns the resources on which f has rights, in the order of rightsOf.
func ResourcesOf(f Function) (names []string) {
	for _, r := range rightsOf(f) {
		names = append(names, r.On)
	}
	return names
}
