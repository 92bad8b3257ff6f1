package compact

// LastStep is how much time a run leaves unused.
const LastStep = lastStep
