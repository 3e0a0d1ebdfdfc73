"""The shortcuts for the usual actor's ID agree with the general rule."""

from urllib.parse import quote

from hypothesis import given
from hypothesis import strategies as st

from orbit_net._actors.state.ids import id_of, reference_of
from orbit_net._actors.state.listing import plain_key
from orbit_net.model import AddressableReference

texts = st.text("aZ1_.~@:+=,-/#% é٣\n", max_size=5)


@given(texts.filter(bool), texts)
def test_id_is_the_quoted_type_and_key_and_gives_them_back(actor_type, key):
    reference = AddressableReference.of(actor_type, key)
    actor = id_of(reference)
    assert actor == "/".join(quote(text, safe="@:+=,") for text in (actor_type, key))
    assert (reference_of(actor), plain_key(actor)) == (reference, key)
