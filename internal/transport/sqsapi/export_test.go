package sqsapi

// LoggedActions reports for each action whether its changes are logged.
func LoggedActions() map[string]bool {
	logged := make(map[string]bool)
	for _, a := range actions() {
		logged[a.name] = a.audit.IsLogged()
	}
	return logged
}
