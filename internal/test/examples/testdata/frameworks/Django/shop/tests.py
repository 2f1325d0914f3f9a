from django.test import TestCase

from shop.models import record_placed


class Place(TestCase):
    def test_place(self):
        print(record_placed(42))
