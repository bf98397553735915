"""Mixing weights from the user: their forms, their published properties, and their refusals."""

import itertools

import networkx as nx
import numpy as np
import pandas as pd
import pytest
import scipy.sparse as sp
from given_weights import circulant, fastest_mixing_graph, table_of

from goco_mpi.cli.main import main
from goco_mpi.config.layout import lay_out
from goco_mpi.config.notices import graph_notices
from goco_mpi.config.reading import parse_config, read_config
from goco_mpi.config.schema import to_dict
from goco_mpi.core.mixing_matrix import spectral_gap
from goco_mpi.errors import InputError

ONE_WAY = [[0.75, 0.0, 0.25], [0.25, 0.75, 0.0], [0.0, 0.25, 0.75]]
PAIR = [[0, 1, 0.5], [1, 0, 0.5]]


def layout(topology, n_ranks, **method):
    return lay_out(parse_config({"topology": topology, "method": {"kind": "goco", **method}}), n_ranks)


def of_matrix(matrix):
    return {"kind": "matrix", "matrix": matrix}


def factor(topology, n_ranks):
    return 1.0 - spectral_gap(layout(topology, n_ranks).mixing_matrix)


def test_the_published_factors_come_out():
    graph = fastest_mixing_graph()
    assert factor(of_matrix(graph), 8) == pytest.approx(0.6433, abs=1e-4)
    assert factor(of_matrix(circulant(16, [1, 2, 4, 8])), 16) == pytest.approx(1.0 - 0.4)
    assert factor({"kind": "one_peer"}, 12) == pytest.approx(0.2091, abs=1e-4)


def test_the_edges_of_a_weighted_graph_keep_their_meaning():
    table = {"kind": "edges", "edges": fastest_mixing_graph().edges}
    assert factor(table, 8) == pytest.approx(0.8126, abs=1e-4)
    assert "topology.matrix" in graph_notices(parse_config({"topology": table}), 8, table)[0]


def one_way_graph(with_loops):
    edges = [(k, (k + 1) % 3, 0.25) for k in (2, 0, 1)] + [(k, k, 0.75) for k in range(3)] * with_loops
    return nx.DiGraph((a, b, {"weight": weight}) for a, b, weight in edges)


def test_all_forms_of_a_matrix_give_the_same_experiment(tmp_path):
    np.save(tmp_path / "w.npy", ONE_WAY)
    np.savetxt(tmp_path / "w.txt", ONE_WAY, header="a comment")
    np.savetxt(tmp_path / "w.csv", ONE_WAY, delimiter=", ", encoding="utf-8-sig")
    forms = [np.float32(ONE_WAY), sp.dok_array(ONE_WAY), pd.DataFrame(ONE_WAY), *map(one_way_graph, (False, True))]
    expected = parse_config({"topology": of_matrix(ONE_WAY)})
    for form in (*forms, tmp_path / "w.npy", str(tmp_path / "w.txt"), str(tmp_path / "w.csv")):
        assert parse_config({"topology": of_matrix(form)}) == expected
    assert lay_out(expected, 3).mixing_matrix.toarray().tolist() == ONE_WAY


def test_a_stored_experiment_needs_no_file(tmp_path):
    np.save(tmp_path / "w.npy", ONE_WAY)
    (tmp_path / "e.toml").write_text('data.source = "synthetic"\ntopology = { kind = "matrix", matrix = "w.npy" }')
    config = read_config(tmp_path / "e.toml")
    assert main(["check", str(tmp_path / "e.toml"), "--ranks", "3"]) == 0
    (tmp_path / "w.npy").unlink()
    assert parse_config(to_dict(config)) == config


def test_matrices_of_spreadsheets_keep_their_numbers(tmp_path):
    path, both = tmp_path / "w.csv", (False, True)
    names = [range(4), range(1, 5), ["Köln 1", "b", "c", "d"]]
    encodings = itertools.cycle(["utf-8", "utf-8-sig", "utf-8"])
    matrix = 0.125 * np.roll(np.eye(4), 1, 0) + 0.25 * np.roll(np.eye(4), -1, 0) + 0.625 * np.eye(4)
    for labels, header, index, is_empty, sep, decimal in itertools.product(names, both, both, both, ",;\t", ".,"):
        frame = pd.DataFrame(np.where(is_empty & (matrix == 0), np.nan, matrix), labels, labels)
        frame.to_csv(path, sep=sep, decimal=decimal, header=header, index=index, encoding=next(encodings))
        assert np.array_equal(parse_config({"topology": of_matrix(path)}).topology.matrix, matrix), path.read_bytes()


@pytest.mark.parametrize("text", ["0.75,\t0.25 # a; b\n0.25 0.75", ".75\t\t.25\n.25\t.75", "0,75 0,25\n0,25 0,75"])
def test_untidy_separators_are_read(tmp_path, text):
    (tmp_path / "w.txt").write_text(text)
    assert layout(of_matrix(tmp_path / "w.txt"), 2).mixing_matrix.toarray().tolist() == [[0.75, 0.25], [0.25, 0.75]]


@pytest.mark.parametrize(("encoding", "line"), [("cp1252", 2), ("utf-16", 1)])
def test_a_matrix_in_another_encoding_is_refused(tmp_path, encoding, line):
    (tmp_path / "w.csv").write_text("Bonn,0.5,0.5\nÖls,0.5,0.5\n", encoding=encoding)
    with pytest.raises(InputError, match=rf"w\.csv' cannot be read: line {line} is not UTF-8\. Save the file as UTF-8"):
        layout(of_matrix(tmp_path / "w.csv"), 2)


def test_weights_with_four_decimals_keep_the_mean():
    rng = np.random.default_rng(0)
    directed = [sum(part * rng.permutation(np.eye(16)) for part in rng.dirichlet([3] * 5)) for _ in range(10)]
    for exact in [*directed, *((one + one.T) / 2 for one in directed), np.full((64, 64), 1 / 64)]:
        found = layout(of_matrix(exact.round(4)), len(exact)).mixing_matrix.toarray()
        np.testing.assert_allclose([found.sum(axis=0), found.sum(axis=1)], 1.0, atol=1e-12, rtol=0)
        np.testing.assert_allclose(found, exact, atol=3e-5 * len(exact))
        assert (found == found.T).all() == (exact == exact.T).all()


def test_directed_weights_with_six_decimals_stay_as_given():
    matrix = np.array(ONE_WAY)
    matrix[1, 0] = 0.250001
    assert layout(of_matrix(matrix), 3).mixing_matrix[1, 0] == 0.250001


def test_rounded_weights_count_as_symmetric():
    matrix = circulant(3, [1, 2]).round(6)
    matrix[0, 1] += 1e-6
    found = layout(of_matrix(matrix), 3, kind="exact_diffusion").mixing_matrix.toarray()
    assert (found == found.T).all()


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (None, "No such file"),
        ("a,b\n1,0\n", "'a'"),
        (";a;b\na;0,5;x\nb;;1", "'x'"),
        (",A,B\nb,.1,.9\na,.9,.1", "another order"),
        (",2,0,1\n2,1,0,0\n0,0,1,0\n1,0,0,1", "do not rise"),
        ("1 0\n1\n", "columns"),
        ("", "0 rows"),
    ],
)
def test_a_bad_file_gets_one_message(tmp_path, content, reason):
    if content is not None:
        (tmp_path / "w.csv").write_text(content)
    with pytest.raises(InputError, match=rf"^topology\.matrix must .*{reason}"):
        layout(of_matrix(tmp_path / "w.csv"), 2)


BAD_WEIGHTS = [
    (of_matrix([[0.5, 0.5, 0], [0.5, 0.5, 0], [0.0005, 0, 1]]), "make up for the 0.0005 from rank 0 to rank 2"),
    (of_matrix(np.eye(4)), "each of the 3 ranks. Got 4 rows"),
    (of_matrix([[1, 0, 0], [0, 1], [0, 0, 1]]), "2 weights in the row of rank 1"),
    (of_matrix([[0.5, 0.5, 0], [0.5, 0.25, 0.25], [0, 0.25, 0.7]]), "that rank 2 gives.* 0.95"),
    (of_matrix([[0.5, 0.5, 0], [0.5, 0.25, 0.25], [0, 0.5, 0.5]]), "vector of rank 1 gets.* 1.25"),
    (of_matrix([[0.5, 0.5, 0], [0.5, np.nan, 0], [0, 0, 1]]), "finite.* from rank 1 to rank 1"),
    (of_matrix([[1, 0, 0], [0, 0.5, 0.5], [0, 0.5, 0.5]]), "No round joins rank 0"),
    (of_matrix(np.roll(np.eye(3), 1, axis=0)), "Each round multiplies a disagreement by 1,"),
    (of_matrix([[0.1, 0.9, 0], [0.9, -0.8, 0.9], [0, 0.9, 0.1]]), "by 1.7, most of all at rank 1"),
    (of_matrix(nx.path_graph(3)), "'weight' of each edge. Got None from rank 0 to rank 1"),
    (of_matrix(nx.path_graph("abc")), "Got the node 'a'"),
    (of_matrix(np.ones(3)), r"matrix\[0\] must be a list"),
    ({"kind": "matrix"}, "Got 0 rows"),
    ({"matrix": ONE_WAY}, "goes with topology.kind = 'matrix'"),
    ({"kind": "schedule"}, "at least one round"),
    *(
        ({"kind": "schedule", "schedule": rounds}, message)
        for rounds, message in [
            ([PAIR, [], [[1, 2, 0.5]]], "Round 2 .* vector of rank 1 gets.* 1.5"),
            ([PAIR, [*PAIR, [1, 1, 0.4]]], "Round 1 .* that rank 1 gives.* 0.9"),
            ([PAIR, [[1, 3, 0.5], [3, 1, 0.5]]], "Round 1 .* from 0 to 2.* to rank 3"),
            ([[*PAIR, [0, 1, 0.25]]], "Round 0 .* one weight for each link.* from rank 0 to rank 1"),
            ([PAIR, []], "No round joins rank 2"),
            ([[], []], "No round joins rank 1"),
            ([PAIR, [[1, 2, 1], [2, 1, 1]], [[1, 2, 1], [2, 1, 1]]], "Rounds 0 to 2 together .* by 1, .* rank 2"),
            ([PAIR, [[1, 2, 1e308], [2, 1, 1e308]]] * 2, "Round 1 .* doubly stochastic"),
            (PAIR, r"schedule\[0\]\[0\] must be a list"),
        ]
    ),
]


@pytest.mark.variants(len(BAD_WEIGHTS))
@pytest.mark.parametrize(("topology", "message"), BAD_WEIGHTS)
def test_bad_weights_name_the_round_and_the_rank(topology, message):
    with pytest.raises(InputError, match=message):
        layout(topology, 3)


def test_bad_weights_are_refused_before_the_data_are_read(tmp_path, capsys):
    (tmp_path / "e.toml").write_text(f'data.source = "missing.csv"\ntopology = {{kind = "matrix", matrix = {ONE_WAY}}}')
    for command in (["check"], ["simulate", "--out", str(tmp_path / "run")]):
        assert main([*command, str(tmp_path / "e.toml"), "--ranks", "4"]) == 2
        assert "topology.matrix must have one row" in capsys.readouterr().err


@pytest.mark.parametrize("topology", [{"kind": "one_peer"}, of_matrix(ONE_WAY)], ids=["one peer", "directed"])
@pytest.mark.parametrize(
    ("method", "key"),
    [
        *(({"kind": kind}, "kind") for kind in ("exact_diffusion", "choco", "chebyshev", "push_pull", "qg_momentum")),
        ({"kind": "push_sum"}, "kind"),
        ({"late_messages": "pairwise"}, "late_messages"),
        ({"mixing_matrix": "lazy_metropolis"}, "mixing_matrix"),
    ],
)
def test_an_unfit_method_names_its_key(topology, method, key):
    with pytest.raises(InputError, match=rf"^method\.{key} "):
        layout(topology, 3, **method)


def test_only_a_schedule_halves_the_preconditioned_rate():
    def scale(topology, **method):
        return layout(topology, 3, **method).config.method.learning_rate_scale

    local_steps = table_of([np.eye(3), circulant(3, [1, 2])])
    assert scale({"kind": "one_peer"}, preconditioned=True) == scale(local_steps, preconditioned=True) == 0.5
    assert scale(local_steps, preconditioned=True, learning_rate_scale=1.0) == scale(local_steps) == 1.0
    assert scale(local_steps, preconditioned=True, learning_rate=0.1) == 1.0
    assert scale({"kind": "ring"}, preconditioned=True) == scale(of_matrix(ONE_WAY), preconditioned=True) == 1.0
