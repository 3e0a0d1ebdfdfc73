"""A service for browsers and curl, with the REST routes in ``library.proto``. ``index.html`` calls it.

orbit-net gen --out generated library.proto
orbit-net serve service:Library --openapi --cors-origin http://localhost:8000
"""

from collections.abc import AsyncIterator
from datetime import UTC, datetime

import anyio
from generated.google.protobuf import Empty
from generated.library.v1 import Book, BookId, Books, Filter, Genre
from generated.library.v1.services import LibraryBase

from orbit_net.server import current_call
from orbit_net.status import Status


class Library(LibraryBase):
    """Keeps its books in memory."""

    def __init__(self) -> None:
        self._books: dict[int, Book] = {}
        self._last_id = 0
        self._watchers: set[anyio.Event] = set()

    async def add_book(self, request: Book) -> Book:
        """POST /v1/books."""
        if not request.title:
            current_call().abort(Status.INVALID_ARGUMENT, "the title is empty")
        self._last_id += 1
        book = Book(id=self._last_id, title=request.title, genre=request.genre, add_time=datetime.now(UTC))
        self._books[book.id] = book
        self._wake()
        return book

    async def get_book(self, request: BookId) -> Book:
        """GET /v1/books/1."""
        if request.id not in self._books:
            current_call().abort(Status.NOT_FOUND, f"there is no book {request.id}")
        return self._books[request.id]

    async def list_books(self, request: Filter) -> Books:
        """GET /v1/books?genre=GENRE_SCIENCE."""
        return Books(books=self._matching(request))

    async def remove_book(self, request: BookId) -> Empty:
        """DELETE /v1/books/1."""
        del self._books[(await self.get_book(request)).id]
        return Empty()

    async def watch_books(self, request: Filter) -> AsyncIterator[Book]:
        """GET /v1/books:watch, as server-sent events."""
        call, seen = current_call(), 0
        call.on_drain(self._wake)  # or an open page would delay the shutdown
        await call.send_initial_metadata()  # the page sees the stream open, even without a book
        while not call.draining:
            added = anyio.Event()
            self._watchers.add(added)
            try:
                for book in self._matching(request, after=seen):
                    seen = book.id
                    yield book
                await added.wait()
            finally:
                self._watchers.remove(added)

    def _matching(self, wanted: Filter, after: int = 0) -> list[Book]:
        books = (book for book in self._books.values() if book.id > after)
        return [book for book in books if wanted.genre in (Genre.UNSPECIFIED, book.genre)]

    def _wake(self) -> None:
        for watcher in self._watchers:
            watcher.set()
