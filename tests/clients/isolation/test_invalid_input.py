"""`chancery run` says where its input is wrong, before it changes anything."""

import socket

from test_run import RECIPE, UserTest

DEFAULTS = ".config/chancery/defaults.toml"


class InvalidInput(UserTest):
    def assert_refused(self, options: str, code: int, words: str) -> None:
        """Asserts that `chancery run` fails, and creates no cluster or plan (and so no agent or key)."""
        self.user.fails(f"chancery run --yes {options} tool true", code, words)
        self.assertFalse(self.user.cluster.exists())
        self.assertEqual(list(self.user.home.glob(".config/chancery/projects/*.json")), [])

    def test_an_error_in_a_file_of_options_names_its_line(self) -> None:
        errors = [
            ("allow-host = [docs]", "line 3: "),
            ("hide = []", "line 3: duplicate key"),
            ("allow-hosts = []", "line 3, `allow-hosts`: unknown field"),
            ('allow-port = ["web"]', "line 3, `allow-port`: invalid type"),
            ('allow-host = ["https://docs.test"]', "line 3, `allow-host`: "),
            ('allow-read = ["."]', "line 3, `allow-read`: `.` is relative"),
        ]
        own = [
            ('branches = "a"', "line 3, `branches`: "),
            ('total-budget = "$5"', "line 3, `total-budget`: "),
        ]
        for file, cases in (DEFAULTS, errors + own), (".config/chancery/isolation/tool-app.toml", errors):
            for line, words in cases:
                self.user.write(file, f'\ufeff# Für alle\r\nhide = [".env"]\r\n{line}\r\nallow-env = ["A"]')
                self.assert_refused("", 2, f"{file}`: {words}")
            self.user.write(file, "")

    def test_a_saved_options_file_that_is_a_symlink_into_the_project_is_refused(self) -> None:
        saved = "~/.config/chancery/isolation"
        self.user.shell(f"touch options.toml; mkdir {saved}; ln -s $PWD/options.toml {saved}/tool-app.toml")
        self.assert_refused("", 2, "a link into a project")

    def test_more_than_16_branch_patterns_are_refused_before_anything_changes(self) -> None:
        branches = [f"team-{it}/*" for it in range(17)]
        self.user.write(DEFAULTS, f"branches = {branches}")
        self.assert_refused("", 2, "`branches` in your `defaults.toml`")
        self.user.write(DEFAULTS, f"branches = {branches[:16]}")
        self.user.shell("chancery run --yes tool true")
        before = self.user.access()
        self.user.write(DEFAULTS, f"branches = {branches}")
        self.user.fails("chancery run --yes --review tool true", 2, "at most 16")
        self.assertEqual(self.user.access(), before)

    def test_an_invalid_recipe_rule_is_refused_before_anything_is_created(self) -> None:
        self.assert_refused("--model-api github", 2, "no operation `@models`")
        many = "|".join(f"gpt-{it}" for it in range(17))
        for rule in "tool=nothing", "tool=@models(name=a)", "GET", f"tool=generate(model={many})":
            recipe = RECIPE.replace("tool=@models(model~gpt-*)", rule)
            self.user.write(".config/chancery/recipes/tool.toml", recipe)
            self.assert_refused("", 2, "`models` in `")

    def test_an_invalid_isolation_option_is_refused_before_anything_is_created(self) -> None:
        taken = self.user.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        for options, code, words in (
            ("--allow-read missing", 1, "No such file"),
            ("--allow-write ~", 1, "cannot be shared"),
            ("--hide .", 1, "cannot be shared"),
            ("--publish 8443:443", 2, "cannot be published"),
            (f"--publish {taken}", 2, "cannot listen"),
        ):
            self.assert_refused(options, code, words)
