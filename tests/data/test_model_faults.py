"""A fault in the code of a user's model gets one line, which names the user's own line."""

import own_models
import pytest
from own_models import place

from goco_mpi import read_config
from goco_mpi.config.layout import lay_out
from goco_mpi.data.own_model.model_size import ModelSize
from goco_mpi.data.own_model.own_problem import OwnProblem
from goco_mpi.data.own_model.sketches import difference
from goco_mpi.errors import DivergenceError, InputError, advice_for
from goco_mpi.simulate.simulated_rounds import simulate_experiment

pytestmark = pytest.mark.variants("all")
GRADIENT, LOSS = "def gradient(self, x, rows, weights, out, seed):", "def loss(self, x, rows, weights):"
BUILD, SCORE = "def build(seed, dropout=0.0):", "def score(self, x, part):"


def message(directory, *keys, kind=InputError):
    config = read_config(directory / "e.toml", keys)
    with pytest.raises(kind) as raised, advice_for(config):
        simulate_experiment(config, 3)
    assert "\n" not in str(raised.value)
    return str(raised.value)


@pytest.mark.parametrize(
    ("where", "statement", "text", "line"),
    [
        ("in_build", "np.load('nothing.npy')", "failed in build(seed). FileNotFoundError", None),
        ("in_build", "raise SystemExit(0)", "SystemExit", None),
        ("in_build", "model = = 3", "SyntaxError", None),
        ("in_build", "model = None", "Got NoneType, without x0", BUILD),
        ("in_build", "model.x0 = np.zeros((2, 2))", "x0 of the model must be a vector", BUILD),
        ("in_build", "model.x0[2] = np.nan", "Got nan at the index 2", BUILD),
        ("in_build", "model.loss_rows = 0", "loss_rows of the model must be", BUILD),
        ("in_build", "model.features[7, 1] = np.nan", "even at x0. Check the data of row", GRADIENT),
        ("in_gradient", "assert self.n_calls < 40, 'two\\nlines'", "AssertionError: two lines", None),
        ("in_gradient", "np.ones(3) @ x", "ValueError: matmul", None),
        ("in_gradient", "return np.ones(5)", "must return 4 numbers, as many as x0 has. Got the shape (5,)", GRADIENT),
        ("in_gradient", "out[:3] = 0.0; return", "It has left 1 of them", GRADIENT),
        ("in_gradient", "if x[0] > 0.3: return np.full(4, np.nan)", "Got nan during the training", GRADIENT),
    ],
)
@pytest.mark.filterwarnings("ignore:invalid value")
def test_fault_names_its_cause_and_line(tmp_path, where, statement, text, line):
    lines = own_models.write(tmp_path, **{where: statement})
    found = message(tmp_path)
    assert text in found
    assert found.endswith(place(lines, line or statement))
    if "Check the data" in text:
        assert "7" in found.partition("of row ")[2].partition(".")[0].split(" or ")


@pytest.mark.parametrize(
    ("replaced", "text", "line"),
    [
        (("return weights @ (np", "return weights * (np"), "must return one number", LOSS),
        (("return weights @ (np", "return np.inf + weights @ (np"), "must be finite at x0", LOSS),
        ((".sum(), len(test)", ".mean()"), "the sum of the scores and the number of rows", SCORE),
        (("out[:] = ", "out += "), "or added to them", GRADIENT),
        (("return weights @ (np", "return np.mean(np"), "a sum with these weights", LOSS),
        (("return weights @ (np", "return 1e-4 * x @ x + weights @ (np"), "a penalty by weights.sum()", LOSS),
        (("(weights * (0.5", "(weights / weights.sum() * (0.5"), "a sum with these weights", GRADIENT),
        ((".sum(), len(test)", ".sum() * [1, np.nan][len(test) > 50], len(test)"), "is NaN at x0", SCORE),
    ],
)
def test_wrong_result_names_its_function(tmp_path, replaced, text, line):
    lines = own_models.write(tmp_path, replaced=replaced)
    found = message(tmp_path)
    assert text in found
    assert found.endswith(place(lines, line))


def test_wrong_argument_and_function_are_named(tmp_path):
    lines = own_models.write(tmp_path)
    found = message(tmp_path, "model.arguments.width=3")
    assert "unexpected keyword argument 'width'" in found
    assert found.endswith(place(lines, BUILD))
    assert "Got 'other'" in message(tmp_path, "model.kind=net.py:other")


def test_error_in_an_imported_file_names_that_file(tmp_path):
    (tmp_path / "layers_of_net.py").write_text("import json\n\ndef read():\n    json.loads('{')\n")
    own_models.write(tmp_path, "import layers_of_net; layers_of_net.read()")
    assert message(tmp_path).endswith("layers_of_net.py, line 4: json.loads('{')")


def test_check_finds_nan_in_any_row(tmp_path):
    own_models.write(tmp_path, "model.features[77, 1] = np.nan")
    assert "77" in own_models.goco(tmp_path, "check", "e.toml", code=2).partition("Check the data of row")[2]


def test_each_model_gets_the_present_files_beside_it(tmp_path):
    for name, text in (("a", "FIRST = 1"), ("b", "FIRST = 2"), ("b", "FIRST = 300")):
        (directory := tmp_path / name).mkdir(exist_ok=True)
        (directory / "start_of_net.py").write_text(text)
        own_models.write(directory, "import start_of_net; model.x0[0] = start_of_net.FIRST")
        assert OwnProblem(read_config(directory / "e.toml")).start[0] == int(text.split()[-1])


def test_global_generators_follow_the_seed_in_the_build(tmp_path):
    own_models.write(tmp_path, "import random; model.x0[:2] = np.random.rand(), random.random()")
    first, other, again = (OwnProblem(read_config(tmp_path / "e.toml", [f"seed={seed}"])).start for seed in (1, 2, 1))
    assert (first == again).all()
    assert (first != other)[:2].all()


def test_small_array_is_compared_beside_a_large_one(tmp_path):
    identities = []
    for factor in (1.0, 1.0 + 1e-7, 1.001):
        own_models.write(tmp_path, f"model.compared_arrays = [np.arange(10**6), model.test * {factor}]")
        identities.append(OwnProblem(read_config(tmp_path / "e.toml")).identity)
    assert [difference(identities[0], other) for other in identities[1:]] == [None, "its data"]


def test_file_that_starts_its_own_run_is_refused(tmp_path):
    start = (
        "from goco_mpi import read_config\nfrom goco_mpi.simulate.simulated_rounds import simulate_experiment\n"
        "simulate_experiment(read_config(Path(__file__).with_name('e.toml')), 2)\nRANK ="
    )
    own_models.write(tmp_path, replaced=("RANK =", start))
    assert "Put that below if __name__" in message(tmp_path)


@pytest.mark.filterwarnings("ignore:overflow")
def test_overflow_of_exploded_parameters_is_a_divergence(tmp_path):
    own_models.write(tmp_path, in_gradient="return np.float32(1e3 * weights.sum()) * (x - 1.0).astype(np.float32)")
    assert "Set method.learning_rate = 0.05 or less, or check" in message(tmp_path, kind=DivergenceError)


@pytest.mark.parametrize(
    ("key", "n_messages"), [("seed=0", 5), ("topology.kind=ring", 2), ("topology.kind=one_peer", 1)]
)
def test_size_counts_the_messages_of_the_graph(tmp_path, key, n_messages):
    own_models.write(tmp_path)
    size = ModelSize.of(lay_out(read_config(tmp_path / "e.toml", [key]), 8), 2_000_000)
    assert size.bytes_per_round == pytest.approx(n_messages * 16e6, rel=1e-3)
    assert bool(size.notice) == (n_messages == 5)


def test_model_beyond_the_memory_is_refused_before_the_rounds(tmp_path, monkeypatch):
    own_models.write(tmp_path)
    monkeypatch.setattr("goco_mpi.simulate.simulated_rounds.process_bytes", lambda: 1000)
    assert "A model of 4 parameters needs about" in message(tmp_path)
