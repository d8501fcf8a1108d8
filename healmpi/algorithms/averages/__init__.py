"""The averaging rules. `rule.average` names one."""
