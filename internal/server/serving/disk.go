package serving

// SleepToDisk is Sleep without a copy of the weights, for engines that can reload them.
func (s *Serving) SleepToDisk(name string) error {
	m, err := s.find(name)
	if err == nil {
		s.endpoint.SleepToDisk(m.Name)
	}
	return err
}
