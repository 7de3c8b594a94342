//! The Makefile chooses tests by parts of their names. A rename must not shrink such a choice in silence.

mod without_servers {
    use std::process::Command;

    use regex::Regex;

    #[test]
    fn each_name_in_the_makefile_matches_a_test() {
        let listed = Command::new(std::env::current_exe().unwrap())
            .arg("--list")
            .output()
            .unwrap();
        let tests = String::from_utf8(listed.stdout).unwrap();
        let lists =
            Regex::new(r"(?:OF_EACH_\w+ :=|(?:--test main|\$\(TIMED\)[^;\n]*?) --) ((?:\\\n|[^;&\n])*)").unwrap();
        let name = Regex::new("^[a-z_:][a-z0-9_:]*$").unwrap();
        let mut names = Vec::from_iter(
            lists
                .captures_iter(include_str!("../Makefile"))
                .flat_map(|list| list.get(1).unwrap().as_str().split_whitespace())
                .filter(|word| name.is_match(word)),
        );
        assert!(names.contains(&"kafka_login") && names.contains(&"solr::"), "{names:?}");
        names.retain(|name| !tests.contains(name));
        assert!(names.is_empty(), "no test matches {names:?}");
    }
}
