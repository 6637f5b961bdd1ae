package apitype

// Shell is the working directory, environment and umask of the process that submits a task, for the
// task to inherit.
type Shell struct {
	Dir     string `json:"dir,omitempty" maxLength:"4096" doc:"Working directory of the submitting shell, used unless the task sets its own dir. Not used for containers"`
	Environ []byte `json:"environ,omitempty" doc:"The whole environment: KEY=VALUE entries separated by zero bytes"`
	Upload  string `json:"upload,omitempty" maxLength:"64" pattern:"^[A-Za-z0-9]*$" patternDescription:"letters and digits" doc:"ID of an uploaded directory; the task runs in a copy of it"`
	Umask   string `json:"umask,omitempty" pattern:"^[0-7]{1,4}$" patternDescription:"an octal number" doc:"File mode creation mask, in octal" example:"022"`
}
